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
from hraft.raft import election
from hraft.raft.codec import new_entry
from hraft.raft.types import (
    EntryKind,
    Envelope,
    HardState,
    InvariantBroken,
    Role,
    Settings,
)
from hraft.study.clients import Clients
from hraft.study.cluster import Cluster, Disk, Server, voters
from hraft.study.harm import UnsafeCluster
from hraft.study.notation import text_of, text_of_save
from hraft.study.rules import removed

_NODES_COUNT, _HIGHEST_NUMBER = 9, 1000
_NAME = re.compile(r"[A-Za-z][\w-]{0,11}")
#: The beginning of a line in which a story has noted what happened.
_OUTCOME = re.compile(
    r" {4,}([\w-]+->|\w+: |[\w-]+ "
    r"(is|saves|commits|read|refused|tells|leaves|ignores|forgets|dropped|replaced|.* (commit|next)) )"
)
#: Steps that change nothing, so that `undo` skips them.
_VIEWS = ("log", "progress", "help")
#: `help` explains the steps up to this one, and only names the others, to fit a screen.
_LAST_BASIC_STEP = "log"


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

    def __init__(self, without: str | None = None) -> None:
        """`without` is the name of a rule that the nodes lack during the steps."""
        self.without = without
        self.told: list[str] = []
        self.entries_count = 4
        #: The steps that lead to the present state.
        self.played: list[str] = []
        self._chance, self._is_time_passing = Random(1), False
        self.voters("n1", "n2", "n3")

    @property
    def harm(self) -> str | None:
        """What has gone wrong for lack of the rule. The play ends there."""
        return self.cluster.harm

    def play(self, line: str) -> list[str]:
        """Play one step, and return what has happened. Raises WrongStep."""
        step = re.split(r"(?:^|\s)#", line)[0].strip()
        if step.lower().startswith(("deliver", "drop")):
            step = re.sub(r"\s*->\s*", "->", step)
        if not (words := step.split()):
            return []
        verb, self.told = _verb(words.pop(0)), []
        try:
            arguments = signature(STEPS[verb]).bind(self, *words).arguments
        except TypeError:
            raise WrongStep(f"write it as: {_usage(verb)}") from None
        if self.harm and verb not in ("undo", "voters", *_VIEWS):
            raise WrongStep("the harm is done; `undo` takes a step back, and `voters n1 n2 n3` begins anew")
        self._check_nodes(arguments, may_be_down=verb == "restart")
        self._is_time_passing = verb == "pass-time"
        try:
            with removed(self.without):
                STEPS[verb](self, *words)
        except HraftError as error:
            self.told.append(f"{type(error).__name__}: {error}")
        except InvariantBroken as error:
            self._replay(self.played)
            if self.without:
                raise WrongStep(f"without {self.without}, a node fails at this step: {error}; try another step") from error
            raise WrongStep(f"{error}; either no run of Raft leads to the logs of `voters`, or hraft has a defect") from error
        if verb not in ("undo", *_VIEWS):
            self.played.append(" ".join([verb, *words]))
            if self.harm:
                self.told.append(f"Harm: {self.harm}")
        return self.told

    def _check_nodes(self, arguments: dict[str, Any], may_be_down: bool) -> None:
        servers = self.cluster.servers
        names = [*arguments.get("nodes", ()), *arguments.get("cut_off", ())]
        for target in arguments.get("to", ()):
            names += target.split("->", 1)
        if "node" in arguments:
            names.append(arguments["node"])
        for name in names:
            if name not in servers:
                raise WrongStep(f"there is no node {name[:20]!r}, only {', '.join(servers)}")
        if "node" in arguments and servers[names[-1]].node is None and not may_be_down:
            raise WrongStep(f"{names[-1]} is down; `restart {names[-1]}` starts it")

    def _replay(self, steps: list[str]) -> None:
        """Take over the state that these steps lead to. Plays are deterministic."""
        earlier = Stage(self.without)
        for step in steps:
            earlier.play(step)
        vars(self).update(vars(earlier), told=[])
        self._listen()

    # --- the steps, in the order of the help -----------------------------------------------------

    def campaign(self, node: str) -> None:
        """Begin the paper's plain election at once."""
        state = self.cluster[node].state
        if state.role is Role.LEADER:
            raise WrongStep(f"{node} leads already")
        if not (election.may_campaign(state) and state.persistence.is_idle(state.hard_state)):
            raise WrongStep(f"{node} cannot campaign: it is no voter, or waits for its disk")
        # As after a transfer, there is no pre-vote, and voters answer although they have just heard from a leader.
        self._ask(node, lambda: election.start_election(state, is_transfer=True))

    def deliver(self, *to: str) -> None:
        """Deliver what waits: all, for n2, or on n1->n2."""
        for selected in self._selections(to):
            for envelope in selected:
                if not self.harm:
                    self._hand_in(envelope)

    def drop(self, *to: str) -> None:
        """Lose what waits: all, for n2, or on n1->n2."""
        for selected in self._selections(to):
            for envelope in selected:
                self.cluster.wire.remove(envelope)

    def settle(self, *cut_off: str) -> None:
        """Deliver until all is quiet, without these nodes."""
        self.cluster.pump(*cut_off, stalled=tuple(self.stalled))
        self.log()

    def propose(self, node: str, word: str) -> None:
        """Let a client ask this node to write a word."""
        try:
            self._ask(node, lambda: self.clients.wait(node, self.cluster[node].propose(word.encode()), word))
        except HraftError as error:
            self.clients.refuse(node, word, str(error))

    def crash(self, node: str) -> None:
        """Stop a node at once. Only its disk remains."""
        self.cluster.crash(node)
        self.stalled.discard(node)
        self.clients.disconnect(node)

    def restart(self, node: str) -> None:
        """Start a node from its disk, after a crash."""
        self.crash(node)
        self._around(node, lambda: self.cluster.restart(node))
        vote = self.cluster.servers[node].disk.hard_state.voted_for
        if vote != self.cluster[node].state.hard_state.voted_for:
            self.told.append(f"  {node} forgets its vote for {vote}")

    def partition(self, *nodes: str) -> None:
        """Separate these nodes from the rest until `heal`."""
        group = frozenset(nodes)
        if not 0 < len(group) < len(self.cluster.servers):
            raise WrongStep("name the nodes of one side, such as `partition n1`")
        if group not in self.cluster.partitions:
            self.cluster.partitions.append(group)

    def heal(self) -> None:
        """End all partitions. What they held up is lost."""
        if not self.cluster.partitions:
            self.told.append("there is no partition")
        self.cluster.wire = [envelope for envelope in self.cluster.wire if not self.cluster.is_separated(envelope)]
        self.cluster.partitions.clear()

    def timeout(self, node: str) -> None:
        """Let its election timer fire: a pre-vote begins."""
        state = self.cluster[node].state
        if state.role is Role.LEADER:
            raise WrongStep(f"{node} leads, and has no election timer; `tick {node} 3` lets it send heartbeats")
        for _ in range(state.randomized_election_timeout_ticks - state.election_ticks - 1):
            sent_count = len(self.cluster.wire)
            self.cluster.tick(node)
            del self.cluster.wire[sent_count:]  # Repeated requests of the last campaign would look like further timeouts.
        self.tick(node)

    def tick(self, node: str, ticks: str = "1") -> None:
        """Let time pass for one node: 3 ticks per heartbeat."""
        for _ in range(_number(ticks)):
            self._around(node, lambda: self.cluster.tick(node))

    def pass_time(self, ticks: str, *cut_off: str) -> None:
        """Let time pass for all, and settle at each tick."""
        ticks_count = _number(ticks)
        timeout_ticks = self.cluster.settings.election_timeout_ticks
        for server in self.cluster.servers.values():
            # Other steps give all timers the lowest value, with which they would fire together.
            if server.node and server.node.state.randomized_election_timeout_ticks == timeout_ticks + 1:
                server.node.state.randomized_election_timeout_ticks = self._chance.randint(timeout_ticks + 1, 2 * timeout_ticks)
        self.cluster.pass_time(ticks_count, *cut_off, stalled=tuple(self.stalled))
        self.log()

    def undo(self, count: str = "1") -> None:
        """Take steps back."""
        kept_count = len(self.played) - _number(count)
        if kept_count < 0:
            raise WrongStep(f"cannot undo {count} of {len(self.played)} steps" if self.played else "there is nothing to undo")
        taken_back = self.played[kept_count:]
        self._replay(self.played[:kept_count])
        self.told.append(f"undone: {'; '.join(taken_back)}")

    def log(self) -> None:
        """Show the nodes, and all that waits."""
        self._tell_reads()
        for name in self.cluster.servers:
            self._tell(name)
        self.told += [f"waiting: {_text_of_envelope(envelope)}" for envelope in self.cluster.wire]
        self.told += [f"waiting: the client of {name} for {word}" for (name, _), word in self.clients.waiting.items()]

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
        kind = UnsafeCluster if self.without else Cluster
        self.cluster: Cluster = kind(voters(*written), self._choose_timeout, settings)
        self.stalled, self.clients = set[str](), Clients()
        self._listen()
        # The leader of the highest term was elected, so the voters have reached that term.
        highest_term = max((terms[-1] for terms in logs.values()), default=1)
        for name in written:
            first = self.cluster.servers[name].disk.entries[0]
            terms = logs.get(name, [1])
            rest = [new_entry(index, term, EntryKind.COMMAND, b"t%d" % term) for index, term in enumerate(terms[1:], 2)]
            self.cluster.start(name, Disk(HardState(highest_term), entries=[first, *rest]))
            self.cluster[name].state.ticks_since_leader = settings.election_timeout_ticks

    def entries_per_message(self, count: str) -> None:
        """Limit the entries of an AppendEntries, from the next `voters` on."""
        self.entries_count = _number(count)

    def progress(self, node: str) -> None:
        """Show what the leader knows of its followers."""
        if self.cluster[node].role is not Role.LEADER:
            raise WrongStep(f"{node} does not lead")
        for peer, follower in self.cluster[node].status().followers.items():
            self.told.append(f"{peer} {follower.progress} match {follower.match_index} next {follower.next_index}")

    def help(self, step: str = "") -> None:
        """List the steps, or explain one."""
        if step:
            self.told += [_usage(_verb(step)), f"{STEPS[_verb(step)].__doc__}"]
            return
        verbs = list(STEPS)
        basic_count = verbs.index(_LAST_BASIC_STEP) + 1
        self.told += [f"{_usage(verb):28} {STEPS[verb].__doc__}" for verb in verbs[:basic_count]]
        self.told.append(f"`help STEP` explains the others: {', '.join(verbs[basic_count:])}")

    def _selections(self, targets: tuple[str, ...]) -> Iterator[list[Envelope]]:
        """Yield the messages for the nodes among `targets`, and then for each link, so that a link can carry a response."""
        nodes = [target for target in targets if "->" not in target]
        yield [envelope for envelope in self.cluster.wire if not targets or envelope.to in nodes]
        for link in targets:
            if link not in nodes:
                selected = [envelope for envelope in self.cluster.wire if f"{envelope.sender}->{envelope.to}" == link]
                if not selected and not self.harm:
                    self.told.append(f"empty: no message waits on {link}")
                yield selected

    # --- what is told ----------------------------------------------------------------------------

    def _listen(self) -> None:
        self.cluster.on_decision = self._tell_decision
        self.cluster.on_apply = self.clients.applied
        self.clients.tell = lambda line: self.told.append(f"  {line}")
        for server in self.cluster.servers.values():
            if server.node is not None:
                server.node.state.choose = self._choose_timeout
        self.cluster.choose = self._choose_timeout
        if isinstance(self.cluster, UnsafeCluster):
            self.cluster.clients = self.clients
            self.cluster.on_warning = lambda words: self.told.append(f"Warning: {words}")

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
        if self.cluster.is_separated(envelope):
            self.told.append(f"{_text_of_envelope(envelope)} is lost in the partition")
            return
        self.told.append(_text_of_envelope(envelope))
        refused_count = len(self.cluster.refused)
        self._around(envelope.to, lambda: self.cluster.deliver(envelope))
        self.told += [f"  {envelope.to} ignores the message: {reason}" for reason in self.cluster.refused[refused_count:]]

    def _tell_decision(self, name: str, words: str) -> None:
        if "just heard" in words:
            words += f" (`campaign` skips that wait, and `tick {name} 10` ends it)"
        line = f"  {name} {words.replace('this node', name)}"
        if not words.startswith("granted") and line not in self.told:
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
        """Let something happen to a node, and let its disk follow. Tell each of these events in its turn."""
        self._tell_event(name, event)
        while name not in self.stalled and (server := self.cluster.servers[name]).node and server.saving:
            self._tell_event(name, lambda: self.cluster.saved(name))

    def _tell_event(self, name: str, event: Callable[[], object]) -> None:
        """Tell one event from cause to effect: the role, decisions, the save, the commit, answers to clients, messages."""
        before = self._facts(name)
        saving = self.cluster.servers[name].saving
        told_count, sent_count = len(self.told), len(self.cluster.wire)
        event()
        after = self._facts(name)
        if before is None or after is None:
            self._tell(name)
            return
        heard = self.told[told_count:]
        answers = [line for line in heard if line.startswith(f"  {name} tells ")]
        del self.told[told_count:]
        if before[:2] != after[:2]:
            self.told.append(f"  {name} is a {after[0].value} in term {after[1]}")
        self.told += [line for line in heard if line not in answers]
        save = self.cluster.servers[name].saving
        if save is not None and save is not saving:
            verb = "is waiting for its disk to save" if name in self.stalled else "saves"
            self.told.append(f"  {name} {verb} {text_of_save(save)}")
        if before[2] != after[2]:
            self.told.append(f"  {name} commits {after[2]}")
        self.told += answers
        self.told += [f"  {_text_of_envelope(envelope)}" for envelope in self.cluster.wire[sent_count:]]
        self._tell_reads()

    def _facts(self, name: str) -> tuple[Role, int, int] | None:
        node = self.cluster.servers[name].node
        return None if node is None else (node.role, node.current_term, node.commit_index)


STEPS: dict[str, Callable[..., None]] = {
    name.replace("_", "-"): step
    for name, step in vars(Stage).items()
    if not name.startswith("_") and name not in ("play", "harm")
}


def _verb(word: str) -> str:
    verb = word.lower().replace("_", "-")
    if verb not in STEPS:
        advice = "".join(f"did you mean {each}? " for each in get_close_matches(verb[:40], STEPS, 1))
        raise WrongStep(f"there is no step {verb[:40]!r}; {advice}`help` lists the steps")
    return verb


def _text_of_envelope(envelope: Envelope) -> str:
    return f"{envelope.sender}->{envelope.to} {text_of(envelope.message)}"


def _usage(verb: str) -> str:
    words = [verb]
    for each in list(signature(STEPS[verb]).parameters.values())[1:]:
        form = "[{}...]" if each.kind is each.VAR_POSITIONAL else "{}" if each.default is each.empty else "[{}]"
        words.append(form.format(each.name.upper()))
    return " ".join(words)
