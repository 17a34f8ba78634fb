"""Running programs never go back behind their own writes, even if the nodes cannot prevent a split brain.

The old majority returns after a recovery. The two clusters do not have each other in --join, so only the client can notice.
"""

import re
import sys
from contextlib import ExitStack

import pytest

from tests.support.processes import wait_until
from tests.support.restores import open_gate
from tests.system.running_programs_cases import PROGRAMS, Programs, hraft

pytestmark = pytest.mark.long


def cluster_name(node):
    return node.ask("GET", "/livez").headers["x-hraft-cluster"]


def test_programs_refuse_the_old_majority_and_follow_a_restore(cluster):
    first, *others = nodes = cluster.start(3)
    old_name = cluster_name(first)
    with ExitStack() as stack:
        programs = Programs(cluster, nodes, stack)
        assert ["1"] * 3 == programs.run("count")
        for node in nodes:
            for name in PROGRAMS:
                node.wait_for_value(f"{name}/counter", "1")

        # Two machines fail, and the operator recovers the third one. The programs continue.
        for node in nodes:
            node.kill()
        hraft(cluster, "recover", first.directory, cluster.folder / "recovered")
        first.directory = cluster.folder / "recovered"
        recovered_name = cluster_name(first.start().wait_until_started())
        open_gate(first)
        assert ["2"] * 3 == programs.run("count")
        assert ["True"] * 3 == programs.run("job")
        fences = [int(fence) for fence in programs.run("fence")]
        hraft(cluster, "-e", first.http_address, "backup", "backup.jsonl")
        wait_until(lambda: watchers_count(first) == 3, "the mirrors follow the recovered node")
        assert [False] * 3 == programs.have_logged("has gone back")

        # The recovered node fails, and the two machines return with the old data.
        first.kill()
        for node in others:
            node.join = []
            node.start()
        old_leader = cluster.leader(others)
        old_revision = old_leader.ask("GET", "/v1/kv").json()["revision"]
        errors = [error for step in ("read", "count", "fence", "job") for error in programs.run(step)]
        if sys.platform != "win32":
            errors += programs.run("fork count", ["blocking"])
        for error in errors:
            assert re.fullmatch(rf"Refused: .*{old_name}.*{recovered_name}.*restart the program.*\(split_brain\)", error)
        assert old_revision == old_leader.ask("GET", "/v1/kv").json()["revision"]
        wait_until(lambda: all(programs.have_logged("has gone back")), "the mirrors of the readers warn")

        # The operator stops the old nodes, and restores the backup. The programs continue again.
        for node in others:
            node.kill()
        first.directory = cluster.folder / "restored"
        hraft(cluster, "restore", "backup.jsonl", first.directory, "--raddr", first.raft_address)
        open_gate(first.start().wait_until_started())
        assert ["3"] * 3 == programs.run("count")
        assert ["False"] * 3 == programs.run("job")
        assert max(fences) < min(int(fence) for fence in programs.run("fence"))


def watchers_count(node):
    return int(re.search(rb"^hraft_http_watchers (\d+)", node.ask("GET", "/metrics").body, re.MULTILINE)[1])
