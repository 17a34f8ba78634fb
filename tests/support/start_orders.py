"""The judge of starts after `hraft restore` or `hraft recover` on one, two or all nodes.

A case says what is in the directory of each node, in which order the nodes start, and which of them cannot reach each other at
first. Ten seconds after they can, exactly one cluster acknowledges writes.
"""

from __future__ import annotations

import shutil
from itertools import permutations, product
from pathlib import Path
from typing import NamedTuple

from hraft.cli.backup.recovery import planned_recovery, restore
from tests.support.machines import HTTP_PORT, RAFT_PORT, Network

#: What a directory contains: a restored backup, the result of `hraft recover`, a copy of the first node's new directory, the data
#: of the old cluster, or nothing.
RESTORED, RECOVERED, COPIED, OLD, EMPTY = "R", "V", "C", "o", "-"
PATIENCE_SECONDS = 10.0


class Case(NamedTuple):
    #: One letter for each node.
    directories: str
    #: The nodes in the order of their starts.
    order: tuple[int, ...]
    pause_seconds: float = 0.0
    #: The side of a partition that each node is on at first.
    sides: str = ""
    #: `all`: --bootstrap-expect, and --join with all nodes. `first`: as in hraftd, the others have --join with the first node.
    joins: str = "all"

    def __str__(self):
        return f"{self.directories}_{''.join(map(str, self.order))}_{self.pause_seconds}_{self.sides}_{self.joins}"


def host_of(number):
    return f"10.0.0.{number + 1}"


def options_of(number, count, joins="all"):
    if joins == "first":
        return ["--join", f"{host_of(0)}:{HTTP_PORT}"] if number else []
    return ["--bootstrap-expect", str(count), "--join", ",".join(f"{host_of(each)}:{HTTP_PORT}" for each in range(count))]


def cases_of_three():
    """Return each case with three nodes."""
    starts = [((0, 1, 2), 0.0), *product(permutations(range(3)), (0.002, 1.5))]
    cases = []
    for new, (order, pause_seconds), sides in product((RESTORED, RECOVERED), starts, ("", "abc", "abb", "bab", "bba")):
        for letters in map("".join, product((new, OLD, EMPTY), repeat=3)):
            if new in letters:
                cases.append(Case(letters, order, pause_seconds, sides))
            # With other data, the first node decides alone, and the cluster that it belongs to may have no majority.
            if letters[0] == new and OLD not in letters:
                cases.append(Case(letters, order, pause_seconds, sides, "first"))
    return cases


def cases_of_five():
    """Return cases in which both sides of a partition may grow to several voters."""
    directories = ("R-R--", "R--R-", "RRR--", "R-ooo", "V-Voo", "RRRRR")
    orders = ((0, 1, 2, 3, 4), (4, 3, 2, 1, 0))
    return [Case(*each) for each in product(directories, orders, (0.0, 1.5), ("", "aabbb", "aaabb", "aabbc"))]


def write_old_cluster(folder: Path, count: int) -> Path:
    """Leave the directories of a cluster in a folder, and its backup."""
    with Network() as network:
        for number in range(count):
            network.start(host_of(number), folder / str(number), *options_of(number, count))
        network.run(5.0)
        assert all(len(process.service.node.status().configuration.voters) == count for process in network.processes.values())
        assert len(network.writing_clusters(1.0)) == 1
        backup = network.processes[host_of(0)].service.node.backup()
        (folder / "backup.jsonl").write_bytes(b"".join(backup.parts))
    return folder


def prepare(old: Path, directory: Path, number: int, letter: str) -> None:
    address = f"{host_of(number)}:{RAFT_PORT}"
    if letter == RESTORED:
        restore(str(old / "backup.jsonl"), str(directory), address, address)
    elif letter == RECOVERED:
        planned_recovery(str(old / str(number)), None).carry_out(str(directory))
    elif letter == COPIED:
        shutil.copytree(directory.with_name("0"), directory)
    elif letter == OLD:
        shutil.copytree(old / str(number), directory)


def judge(case: Case, old: Path, folder: Path) -> None:
    """Play a case with the data of `write_old_cluster`."""
    count = len(case.directories)
    with Network(str(case)) as network:
        for number, letter in enumerate(case.directories):
            prepare(old, folder / str(number), number, letter)
        for one, other in permutations(range(len(case.sides)), 2):
            if case.sides[one] != case.sides[other]:
                network.cuts.add((host_of(one), host_of(other)))
        writers = set()
        for number in case.order:
            network.start(host_of(number), folder / str(number), *options_of(number, count, case.joins))
            if case.pause_seconds:
                writers |= network.writing_clusters(case.pause_seconds)
        if case.sides:
            # A joining node tries the addresses in turn, so with five of them it needs long to find its side.
            network.run(7.0 if count == 3 else 90.0)
            network.cuts.clear()
        for seconds in (0.02, 0.08, 0.4, 0.5, 1.0, 2.0, PATIENCE_SECONDS - 4.0):
            writers |= network.writing_clusters(seconds)
        assert len(network.writing_clusters(1.0)) == 1
        # Copies of a directory have the name of their cluster in common.
        nodes = [process.service.node for process in network.processes.values() if process.is_running]
        assert sum(node is not None and node.leader_id == node.node_id for node in nodes) == 1

        # An old majority starts without asking, and nodes that list only the first one do not know of each other.
        could_know = not case.sides and 2 * case.directories.count(OLD) < count and (case.joins == "all" or case.order[0] == 0)
        if could_know:
            assert len(writers) == 1, "two clusters have acknowledged writes, although their nodes could reach each other"

        for number, letter in enumerate(case.directories):
            process = network.processes[host_of(number)]
            if letter in (RESTORED, RECOVERED, COPIED) and not process.is_running:
                assert process.service.is_refused, "a supervisor would start the node again"
                assert "empty data directory" in process.last_words
                assert planned_recovery(str(folder / str(number)), None).state.store.count() == 1
