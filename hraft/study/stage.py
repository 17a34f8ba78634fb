"""Runs the steps of `hraft study` on the real Raft core, and describes what its nodes do."""

import re
from collections.abc import Callable
from random import Random

from hraft.errors import HraftError
from hraft.raft import election, leader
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
from hraft.study.legend import CORE_NOTES, MESSAGE_NOTES, TABLE_NOTES
from hraft.study.notation import text_of_save
from hraft.study.rules import removed
from hraft.study.steps import StepRunner, WrongStep, check_names, number_in, parse_voters
from hraft.study.unsafe_cluster import UnsafeCluster


class Stage(StepRunner[Cluster]):
    """Runs steps on a cluster of hraft's own Raft nodes, which starts with the voters n1, n2 and n3.

    The configured election timeout is 10 ticks, so an election timer fires after 11 to 20 ticks. The heartbeat interval is 3
    ticks.
    """

    NOTES = (*TABLE_NOTES, *MESSAGE_NOTES, *CORE_NOTES)

    def __init__(self, without: str | None = None) -> None:
        """Create the cluster. `without` names a rule in `RULES` that is disabled while steps run, or is None for correct Raft."""
        super().__init__()
        self.without = without
        self.entries_count = 4
        self._chance, self._is_time_passing = Random(1), False
        self.voters("n1", "n2", "n3")

    def waiting_clients(self) -> list[tuple[str, str]]:
        return [(name, word) for (name, _), word in self.clients.waiting.items()]

    def _run(self, verb: str, words: list[str]) -> None:
        self._is_time_passing = verb == "pass-time"
        try:
            with removed(self.without):
                self._method(verb)(*words)
        except HraftError as error:
            self.told.append(f"{type(error).__name__}: {error}")
        except InvariantBroken as error:
            self._replay(self.played)
            if self.without:
                raise WrongStep(f"without {self.without}, a node fails at this step: {error}; try another step") from error
            raise WrongStep(f"{error}; either Raft can never produce the logs given to `voters`, or hraft has a bug") from error

    def _replay(self, steps: list[str]) -> None:
        earlier = Stage(self.without)
        for step in steps:
            earlier.play(step)
        vars(self).update(vars(earlier), told=[], _flushed_count=0, has_table=self.has_table, on_line=self.on_line)
        self._listen()

    # --- the steps -------------------------------------------------------------------------------

    def campaign(self, node: str) -> None:
        """Begin the paper's plain election at once."""
        state = self.cluster[node].state
        if state.role is Role.LEADER:
            raise WrongStep(f"{node} leads already")
        if not (election.may_campaign(state) and state.persistence.is_idle(state.hard_state)):
            raise WrongStep(f"{node} cannot campaign: it is not a voter, or is waiting for its disk")
        # Start the election as a leadership transfer does. That skips the pre-vote, and voters respond even if they have just
        # received a message from a leader.
        self._ask(node, lambda: election.start_election(state, is_transfer=True))

    def heartbeat(self, node: str) -> None:
        """Let a leader's heartbeat timer fire."""
        state = self.cluster[node].state
        leadership = state.leadership
        if leadership is None:
            raise WrongStep(f"{node} does not lead, so it sends no heartbeats")
        # Send the heartbeat directly, without advancing time. Ticking the leader would send a second message to announce the
        # commit index, and could make the leader step down.
        self._ask(node, lambda: leader.heartbeat(state, leadership))

    def settle(self, *cut_off: str) -> None:
        """Deliver until all is quiet, without these nodes."""
        self.cluster.pump(*cut_off, stalled=tuple(self.stalled))
        self._tell_outcome()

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
        """Start a node from its disk. A running node crashes first."""
        self.crash(node)
        self._run_and_save(node, lambda: self.cluster.restart(node))
        vote = self.cluster.servers[node].disk.hard_state.voted_for
        if vote != self.cluster[node].state.hard_state.voted_for:
            self.told.append(f"  {node} forgets its vote for {vote}")

    def timeout(self, node: str) -> None:
        """Let its election timer fire: a pre-vote begins."""
        state = self.cluster[node].state
        if state.role is Role.LEADER:
            raise WrongStep(f"{node} leads, and has no election timer; `heartbeat {node}` lets it send heartbeats")
        for _ in range(state.randomized_election_timeout_ticks - state.election_ticks - 1):
            sent_count = len(self.cluster.wire)
            self.cluster.tick(node)
            # Discard the messages sent before the final tick. A candidate resends the vote requests of its previous campaign, and
            # the user would mistake them for further timeouts.
            del self.cluster.wire[sent_count:]
        self.tick(node)

    def tick(self, node: str, ticks: str = "1") -> None:
        """Let time pass for one node: 3 ticks per heartbeat."""
        for _ in range(number_in(ticks)):
            self._run_and_save(node, lambda: self.cluster.tick(node))

    def pass_time(self, ticks: str, *cut_off: str) -> None:
        """Let time pass for all, and settle at each tick."""
        ticks_count = number_in(ticks)
        timeout_ticks = self.cluster.settings.election_timeout_ticks
        for server in self.cluster.servers.values():
            # Randomize each election timeout that has the lowest value. All steps except `pass-time` choose that value, so the
            # timers of all nodes would otherwise fire at the same tick.
            if server.node and server.node.state.randomized_election_timeout_ticks == timeout_ticks + 1:
                server.node.state.randomized_election_timeout_ticks = self._chance.randint(timeout_ticks + 1, 2 * timeout_ticks)
        self.cluster.pass_time(ticks_count, *cut_off, stalled=tuple(self.stalled))
        self._tell_outcome()

    def read(self, node: str, number: str) -> None:
        """Ask the leader for a linearizable read, which has this number."""
        self._ask(node, lambda: self.cluster[node].read_index(number_in(number)))

    def stall(self, node: str) -> None:
        """Until the node crashes, its disk waits for the step `save`."""
        self.stalled.add(node)

    def save(self, node: str) -> None:
        """Let a stalled disk finish one save."""
        if self.cluster.servers[node].saving is None:
            raise WrongStep(f"{node} has nothing to save; a disk only waits after `stall {node}`")
        self._run_and_save(node, lambda: self.cluster.saved(node))

    def snapshot(self, node: str) -> None:
        """Replace the applied entries of a node by a snapshot."""
        self.cluster.take_snapshot(node)
        self._describe_node(node)

    def empty(self, name: str) -> None:
        """Start a new node, which is not a member yet."""
        if (server := self.cluster.servers.get(name)) and (server.node or server.disk != Disk()):
            raise WrongStep(f"{name} exists already; choose another name")
        check_names([*{*self.cluster.servers, name}])
        self.cluster.start_empty(name)

    def add(self, node: str, other: str) -> None:
        """Let the leader add a node, which is down unless `empty` has started it."""
        check_names([*{*self.cluster.servers, other}])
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
        logs = parse_voters(names)
        settings = Settings(10, 3, append_entries_count=self.entries_count, inflight_messages_count=3)
        kind = UnsafeCluster if self.without else Cluster
        self.cluster = kind(voters(*logs), self._choose_timeout, settings)
        self.stalled, self.clients = set[str](), Clients()
        self._listen()
        # Start every voter in the highest term that appears in any log. An entry of that term implies that a leader was elected
        # in it, so the voters have reached that term.
        highest_term = max((terms[-1] for terms in logs.values() if terms), default=1)
        for name, terms in logs.items():
            first = self.cluster.servers[name].disk.entries[0]
            rest = [new_entry(index, term, EntryKind.COMMAND, b"t%d" % term) for index, term in enumerate(terms[1:], 2)]
            self.cluster.start(name, Disk(HardState(highest_term), entries=[first, *rest]))
            self.cluster[name].state.ticks_since_leader = settings.election_timeout_ticks

    def entries_per_message(self, count: str) -> None:
        """Limit the entries of an AppendEntries, from the next `voters` on."""
        self.entries_count = number_in(count)

    def progress(self, node: str) -> None:
        """Show what the leader knows of its followers."""
        if self.cluster[node].role is not Role.LEADER:
            raise WrongStep(f"{node} does not lead")
        for peer, follower in self.cluster[node].status().followers.items():
            self.told.append(f"{peer} {follower.progress} match {follower.match_index} next {follower.next_index}")

    # --- output ----------------------------------------------------------------------------------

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

    def _tell_outcome(self) -> None:
        """Describe the resulting state after a step that runs many events without describing each of them."""
        self._tell_reads()
        if self.has_table:
            self._tell_waiting_clients()
        else:
            self.log()

    def _describe_node(self, name: str) -> None:
        server = self.cluster.servers[name]
        if server.node is None:
            self.told.append(f"{name} is down")
            return
        node = server.node
        terms = " ".join(str(node.term_at(index)) for index in range(node.state.log.first_index, node.last_index + 1))
        snapshot = f"snapshot {node.state.snapshot_index} " if node.state.snapshot_index else ""
        of_leader = "" if node.leader_id in (None, name) else f" of {node.leader_id}"
        self.told.append(
            f"{name} {node.role.value}{of_leader} term {node.current_term} {snapshot}log [{terms}] commit {node.commit_index}"
        )

    def _ask(self, name: str, event: Callable[[], object]) -> None:
        self._run_and_save(name, lambda: self.cluster.act(name, event))

    def _deliver_and_describe(self, envelope: Envelope) -> None:
        if self._is_separated(envelope):
            self.told.append(f"{self._text_of(envelope)} is lost in the partition")
            return
        self.told.append(self._text_of(envelope))
        refused_count = len(self.cluster.refused)
        self._run_and_save(envelope.to, lambda: self.cluster.deliver(envelope))
        self.told += [f"  {envelope.to} ignores the message: {reason}" for reason in self.cluster.refused[refused_count:]]

    def _tell_decision(self, name: str, words: str) -> None:
        if "just heard" in words:
            words += f" (`campaign` skips that wait, and `tick {name} 10` ends it)"
        if self.without == "terms":
            # Remove the term from "the leader X of term N". The Raft core fills in the receiver's term, which can differ from the
            # leader's term when the rule "terms" is disabled.
            words = re.sub(r"(the leader \S+) of term \d+", r"\1", words)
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
        """Return an election timeout: a random one during the step `pass-time`, and `low` during all other steps.

        Randomness matters only in `pass-time`, where the timers of all nodes run at once.
        """
        return self._chance.randint(low, high) if self._is_time_passing else low

    def _run_and_save(self, name: str, event: Callable[[], object]) -> None:
        """Run `event` on a node, then complete the node's saves unless its disk is stalled. Describe the event and each save."""
        self._describe_event(name, event)
        while name not in self.stalled and (server := self.cluster.servers[name]).node and server.saving:
            self._describe_event(name, lambda: self.cluster.saved(name))

    def _describe_event(self, name: str, event: Callable[[], object]) -> None:
        """Run `event` on a node, and describe its effects in causal order.

        The order is: a change of role or term, the node's decisions, its save, its commit, responses to clients, sent messages,
        and the results of reads.
        """
        before = self._facts(name)
        saving = self.cluster.servers[name].saving
        told_count, sent_count = len(self.told), len(self.cluster.wire)
        event()
        after = self._facts(name)
        if before is None or after is None:
            if not self.has_table:
                self._describe_node(name)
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
        self.told += [f"  {self._text_of(envelope)}" for envelope in self.cluster.wire[sent_count:]]
        self._tell_reads()

    def _facts(self, name: str) -> tuple[Role, int, int] | None:
        node = self.cluster.servers[name].node
        return None if node is None else (node.role, node.current_term, node.commit_index)
