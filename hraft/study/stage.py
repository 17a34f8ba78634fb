"""The steps of stories. Each is a method of `Stage`, whose parameters and docstring are also its help."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from difflib import get_close_matches
from inspect import signature
from itertools import combinations
from random import Random
from typing import Any

from hraft.errors import HraftError
from hraft.raft.codec import new_entry
from hraft.raft.types import (
    EntryKind,
    Envelope,
    HardState,
    InvariantBroken,
    Role,
    Settings,
)
from hraft.study.cluster import Cluster, Disk, Server, voters
from hraft.study.notation import text_of, text_of_save

_NODES_COUNT, _HIGHEST_NUMBER = 9, 1000
_NAME = re.compile(r"[A-Za-z][\w-]{0,11}")
#: The beginning of a line in which a story has noted what happened.
_OUTCOME = re.compile(r" {4,}([\w-]+->|\w+: |[\w-]+ (is|saves|commits|read|refused|dropped|replaced|.* (commit|next)) )")


class WrongStep(Exception):
    """A step cannot be played."""


def steps_in(text: str) -> Iterator[tuple[int, str]]:
    """Yield the steps and comments of a story with their line numbers."""
    for number, line in enumerate(text.splitlines(), 1):
        if not _OUTCOME.match(line) or line.split()[0] in STEPS:
            yield number, line.strip()


def _number(text: str) -> int:
    if not (text.isdecimal() and len(text) < 9 and 1 <= int(text) <= _HIGHEST_NUMBER):
        raise WrongStep(f"{text[:20]!r} is not a number from 1 to {_HIGHEST_NUMBER}")
    return int(text)


def _check_names(names: list[str]) -> None:
    if not (0 < len(set(names)) == len(names) <= _NODES_COUNT and all(map(_NAME.fullmatch, names))):
        raise WrongStep(f"there can be 1 to {_NODES_COUNT} nodes, with different short names such as n1")


def _check_logs(logs: list[list[int]]) -> None:
    """Refuse terms that no run of Raft can leave behind."""
    if any(terms[0] != 1 or terms != sorted(terms) for terms in logs):
        raise WrongStep("the terms of a log begin with 1, and never fall")
    for one, other in combinations(logs, 2):
        are_equal = [ours == theirs for ours, theirs in zip(one, other, strict=False)]
        if are_equal != sorted(are_equal, reverse=True):
            raise WrongStep("logs with the same term at an index must be equal up to there")


class Stage:
    """A cluster that begins with the voters n1, n2 and n3. Its election timeout is 10 ticks, with a heartbeat at each third."""

    def __init__(self) -> None:
        self.told: list[str] = []
        self.entries_count = 4
        self._chance, self._is_time_passing = Random(1), False
        self.voters("n1", "n2", "n3")

    def play(self, line: str) -> list[str]:
        """Play one step, and return what has happened. Raises WrongStep."""
        if not (words := re.split(r"(?:^|\s)#", line)[0].split()):
            return []
        verb, self.told = words.pop(0).lower().replace("_", "-"), []
        if verb not in STEPS:
            advice = "".join(f"did you mean {each}? " for each in get_close_matches(verb[:40], STEPS, 1))
            raise WrongStep(f"there is no step {verb[:40]!r}; {advice}`help` lists the steps")
        try:
            arguments = signature(STEPS[verb]).bind(self, *words).arguments
        except TypeError:
            raise WrongStep(f"write it as: {_usage(verb)}") from None
        self._check_nodes(arguments, may_be_down=verb == "restart")
        self._is_time_passing = verb == "pass-time"
        try:
            STEPS[verb](self, *words)
        except HraftError as error:
            self.told.append(f"{type(error).__name__}: {error}")
        except InvariantBroken as error:
            raise WrongStep(f"{error}; either no run of Raft leads to the logs of `voters`, or hraft has a defect") from error
        return self.told

    def _check_nodes(self, arguments: dict[str, Any], may_be_down: bool) -> None:
        servers = self.cluster.servers
        for parameter, value in arguments.items():
            for name in value if parameter in ("nodes", "cut_off") else [value] if parameter == "node" else ():
                if name not in servers:
                    raise WrongStep(f"there is no node {name[:20]!r}, only {', '.join(servers)}")
                if parameter == "node" and servers[name].node is None and not may_be_down:
                    raise WrongStep(f"{name} is down; `restart {name}` starts it")

    # --- the steps, in the order of the help -----------------------------------------------------

    def timeout(self, node: str) -> None:
        """Let time pass for this node alone, until its election timer fires."""
        state = self.cluster[node].state
        if state.role is Role.LEADER:
            raise WrongStep(f"{node} leads, and has no election timer; `tick {node} 3` lets it send heartbeats")
        self._around(node, lambda: self.cluster.tick(node, state.randomized_election_timeout_ticks - state.election_ticks))

    def deliver(self, *nodes: str) -> None:
        """Deliver the messages that wait for these nodes, or for all."""
        for envelope in [envelope for envelope in self.cluster.wire if not nodes or envelope.to in nodes]:
            self._hand_in(envelope)

    def drop(self, *nodes: str) -> None:
        """Lose the messages that wait for these nodes, or for all."""
        self.cluster.wire = [envelope for envelope in self.cluster.wire if nodes and envelope.to not in nodes]

    def propose(self, node: str, word: str) -> None:
        """Give the leader a command to write."""
        self._around(node, lambda: self.cluster.propose(node, word.encode()))

    def crash(self, node: str) -> None:
        """Stop a node at once. Only its disk remains."""
        self.cluster.crash(node)
        self.stalled.discard(node)

    def restart(self, node: str) -> None:
        """Start a node again from its disk. One that runs crashes first."""
        self.crash(node)
        self._around(node, lambda: self.cluster.restart(node))

    def tick(self, node: str, ticks: str = "1") -> None:
        """Let time pass for one node. After 10 ticks without a leader, it votes again."""
        self._around(node, lambda: self.cluster.tick(node, _number(ticks)))

    def settle(self, *cut_off: str) -> None:
        """Deliver all messages without showing them, except from and to these nodes."""
        self.cluster.pump(*cut_off, stalled=tuple(self.stalled))
        self.log()

    def pass_time(self, ticks: str, *cut_off: str) -> None:
        """Let time pass for all nodes, and settle after each tick."""
        self.cluster.pass_time(_number(ticks), *cut_off, stalled=tuple(self.stalled))
        self.log()

    def read(self, node: str, number: str) -> None:
        """Ask the leader for a linearizable read, which has this number."""
        self._ask(node, lambda: self.cluster[node].read_index(_number(number)))

    def stall(self, node: str) -> None:
        """Until the node crashes, its disk waits for the step `save`."""
        self.stalled.add(node)

    def save(self, node: str) -> None:
        """Let a stalled disk finish one save."""
        if self.cluster.servers[node].saving is None:
            raise WrongStep(f"{node} has nothing to save; a disk only waits after `stall {node}`")
        self._around(node, lambda: self.cluster.saved(node))

    def snapshot(self, node: str) -> None:
        """Replace the applied entries of a node by a snapshot."""
        self.cluster.take_snapshot(node)
        self._tell(node)

    def empty(self, name: str) -> None:
        """Start a new node, which is no member yet."""
        if (server := self.cluster.servers.get(name)) and (server.node or server.disk != Disk()):
            raise WrongStep(f"{name} exists already; choose another name")
        _check_names([*{*self.cluster.servers, name}])
        self.cluster.start_empty(name)

    def add(self, node: str, other: str) -> None:
        """Let the leader add a node, which is down unless `empty` has started it."""
        _check_names([*{*self.cluster.servers, other}])
        if self.cluster[node].role is Role.LEADER and self.cluster[node].configuration.is_member(other):
            raise WrongStep(f"{other} is a member already; choose another name")
        self._ask(node, lambda: self.cluster[node].add_learner(other, f"{other}:1"))
        self.cluster.servers.setdefault(other, Server(other, Disk()))

    def remove(self, node: str, other: str) -> None:
        """Let the leader remove a member."""
        self._ask(node, lambda: self.cluster[node].remove(other))

    def transfer(self, node: str, other: str) -> None:
        """Let the leader hand over to another voter."""
        self._ask(node, lambda: self.cluster[node].transfer(other))

    def voters(self, *names: str) -> None:
        """Begin anew with these voters. n1:1,2,2 has a log with these terms."""
        _check_names([name.partition(":")[0] for name in names])
        written = dict(name.partition(":")[::2] for name in names)
        logs = {name: [_number(term) for term in log.split(",")] for name, log in written.items() if log}
        _check_logs(list(logs.values()))
        settings = Settings(10, 3, append_entries_count=self.entries_count, inflight_messages_count=3)
        self.cluster, self.stalled = Cluster(voters(*written), self._choose_timeout, settings), set[str]()
        self.cluster.on_decision = self._tell_decision
        for name, terms in logs.items():
            first = self.cluster.servers[name].disk.entries[0]
            rest = [new_entry(index, term, EntryKind.COMMAND, b"t%d" % term) for index, term in enumerate(terms[1:], 2)]
            self.cluster.start(name, Disk(HardState(terms[-1]), entries=[first, *rest]))
            self.cluster[name].state.ticks_since_leader = settings.election_timeout_ticks

    def entries_per_message(self, count: str) -> None:
        """Limit the entries of an AppendEntries, from the next `voters` on."""
        self.entries_count = _number(count)

    def log(self) -> None:
        """Show each node with its leader."""
        self._tell_reads()
        for name in self.cluster.servers:
            self._tell(name)

    def progress(self, node: str) -> None:
        """Show what the leader knows of its followers."""
        if self.cluster[node].role is not Role.LEADER:
            raise WrongStep(f"{node} does not lead")
        for peer, follower in self.cluster[node].status().followers.items():
            self.told.append(f"{peer} {follower.progress} match {follower.match_index} next {follower.next_index}")

    def help(self) -> None:
        """List the steps."""
        self.told += [f"{_usage(verb):30}{step.__doc__}" for verb, step in STEPS.items()]

    # --- what is told ----------------------------------------------------------------------------

    def _tell(self, name: str) -> None:
        server = self.cluster.servers[name]
        if server.node is None:
            self.told.append(f"{name} is down")
            return
        node = server.node
        terms = " ".join(str(node.term_at(index)) for index in range(node.state.log.first_index, node.last_index + 1))
        snapshot = f"snapshot {node.state.snapshot_index} " if node.state.snapshot_index else ""
        leader = "" if node.leader_id in (None, name) else f" of {node.leader_id}"
        self.told.append(
            f"{name} {node.role.value}{leader} term {node.current_term} {snapshot}log [{terms}] commit {node.commit_index}"
        )

    def _ask(self, name: str, event: Callable[[], object]) -> None:
        self._around(name, lambda: self.cluster.act(name, event))

    def _hand_in(self, envelope: Envelope) -> None:
        self.cluster.wire.remove(envelope)
        self.told.append(f"{envelope.sender}->{envelope.to} {text_of(envelope.message)}")
        self._around(envelope.to, lambda: self.cluster.deliver(envelope))

    def _tell_decision(self, name: str, words: str) -> None:
        if "just heard" in words:
            words += f" (`tick {name} 10` ends that)"
        if not words.startswith("granted") and (line := f"  {name} {words}") not in self.told:
            self.told.append(line)

    def _tell_reads(self) -> None:
        for name, server in self.cluster.servers.items():
            for read in server.reads:
                outcome = "failed" if read.read_index is None else f"confirmed at {read.read_index}"
                self.told.append(f"  {name} read {read.read_id} {outcome}")
            server.reads.clear()

    def _choose_timeout(self, low: int, high: int) -> int:
        """Timers only compete while time passes for all nodes."""
        return self._chance.randint(low, high) if self._is_time_passing else low

    def _around(self, name: str, event: Callable[[], object]) -> None:
        """Let something happen to a node, and tell what changed, what is saved and what is sent."""
        server = self.cluster.servers[name]
        before = self._facts(name)
        sent_count, saving = len(self.cluster.wire), server.saving
        event()
        server = self.cluster.servers[name]
        self._tell_changes(name, before)
        while server.node is not None and server.saving is not None:
            if server.saving is not saving:
                verb = "is waiting for its disk to save" if name in self.stalled else "saves"
                self.told.append(f"  {name} {verb} {text_of_save(server.saving)}")
            if name in self.stalled:
                break
            before, saving = self._facts(name), server.saving
            self.cluster.saved(name)
            self._tell_changes(name, before)
        self.told += [f"  {each.sender}->{each.to} {text_of(each.message)}" for each in self.cluster.wire[sent_count:]]
        self._tell_reads()

    def _facts(self, name: str) -> tuple[Role, int, int, int] | None:
        node = self.cluster.servers[name].node
        return None if node is None else (node.role, node.current_term, node.commit_index, node.last_index)

    def _tell_changes(self, name: str, before: tuple[Role, int, int, int] | None) -> None:
        after = self._facts(name)
        if before is None or after is None:
            self._tell(name)
            return
        if before[:2] != after[:2]:
            self.told.append(f"  {name} is a {after[0].value} in term {after[1]}")
        if before[2] != after[2]:
            self.told.append(f"  {name} commits {after[2]}")


STEPS: dict[str, Callable[..., None]] = {
    name.replace("_", "-"): step for name, step in vars(Stage).items() if not name.startswith("_") and name != "play"
}


def _usage(verb: str) -> str:
    words = [verb]
    for each in list(signature(STEPS[verb]).parameters.values())[1:]:
        form = "[{}...]" if each.kind is each.VAR_POSITIONAL else "{}" if each.default is each.empty else "[{}]"
        words.append(form.format(each.name.upper()))
    return " ".join(words)
