"""A cluster under attack: measures writers and memory, and checks for errors."""

import contextlib
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from hraft import limits
from hraft.node.interface import KEPT_BYTES
from hraft.peers.connection import PEER_QUEUE_BYTES
from tests.release.chaos.hostile_attacks import ATTACKS, AttackProcess
from tests.release.chaos.hostile_clients import BIG_KEY, Target
from tests.release.chaos.hostile_load import Figures, Load
from tests.release.chaos.hostile_watch import Memory, Recorder
from tests.release.chaos.nodes import DEFECTS
from tests.support.processes import ProcessCluster, wait_until

MEBIBYTE = 1024 * 1024
#: G23: permitted memory growth of a node, in addition to that of the attack.
GROWTH_BYTES = 64 * MEBIBYTE
#: Permitted in addition: the log in memory until the next snapshot, and messages for a peer that does not read.
KEPT_BYTES = limits.SNAPSHOT_LOG_BYTES + KEPT_BYTES + PEER_QUEUE_BYTES
#: The usual limit of open files, which must be sufficient for a node.
FILES_COUNT = 1024
WRITERS_COUNT = 16
#: Even a busy machine is faster than this; a node that serves no clients is not.
GAP_SECONDS = 10.0
#: Permitted delay for closing a connection on a busy machine.
SLACK_SECONDS = 15.0


def _too_large(outcome: Outcome, budget_bytes: int) -> list[str]:
    grew = f"{outcome.growth_bytes / MEBIBYTE:.0f} MiB"
    return [f"a node grew by {grew}"] if outcome.growth_bytes > GROWTH_BYTES + budget_bytes else []


@dataclass
class Outcome:
    """The results of writers before, during and after one or more attacks, and the errors."""

    name: str
    baseline: Figures
    under: Figures
    growth_bytes: int
    counts: Counter[str] = field(default_factory=Counter)
    longest_seconds: float = 0.0
    violations: list[str] = field(default_factory=list)

    @property
    def rate_ratio(self) -> float:
        """The ratio; 1 means no loss."""
        return self.under.per_second / self.baseline.per_second if self.baseline.per_second else 0.0

    @property
    def p99_ratio(self) -> float:
        """The ratio; 1 means no loss."""
        return self.under.p99_ms / self.baseline.p99_ms


class AttackedCluster:
    """Three nodes with the usual limit of open files, and writers that use the leader."""

    def __init__(self, cluster: ProcessCluster, options: tuple[str, ...] = ()) -> None:
        self.cluster = cluster
        self._recorder = Recorder()
        self._serial = 0
        first = cluster.node(*options)
        self.recorded_node = cluster.node(*options, "--raddr-adv", f"localhost:{self._recorder.port}", join=[first])
        self.nodes = [first, cluster.node(*options, join=[first]), self.recorded_node]
        for node in self.nodes:
            node.under = ("sh", "-c", f'ulimit -n {FILES_COUNT}; exec "$@"', "sh")
            self._recorder.record(self.recorded_node)
            node.start().wait_until_started()
        self._recorder.record(self.recorded_node)
        self.leader = cluster.leader()
        cluster.write(BIG_KEY, "x" * 65536)

    def leader_and_term(self) -> tuple[str, int]:
        """Return the leader and its term."""
        status = wait_until(self.leader.status, "the leader answers")
        return status["leader"]["id"], status["term"]

    def load(self, clients: int = WRITERS_COUNT, ahead: int = 1, padding_bytes: int = 0) -> Load:
        """Start new writers with their own keys."""
        self._serial += 1
        return Load(self.leader, clients, f"hostile{self._serial}", ahead, padding_bytes)

    def _target(self) -> Target:
        nodes = [self.leader, *(node for node in self.nodes if node is not self.leader)]
        return Target(
            [node.http_port for node in nodes],
            [node.raft_port for node in nodes],
            [node.status()["me"]["id"] for node in nodes],
            self.leader.status()["cluster_id"],
            [said.hex() for said in self._recorder.received if said],
            self.recorded_node.raft_port,
        )

    @contextlib.contextmanager
    def attack(self, *names: str) -> Iterator[list[AttackProcess]]:
        """Start these attacks."""
        target = self._target()
        attacks = [AttackProcess(name, target) for name in names]
        try:
            wait_until(lambda: all(attack.connections.counts["opened"] for attack in attacks), f"{', '.join(names)} have begun")
            yield attacks
        finally:
            for attack in attacks:
                attack.close()

    def measure(
        self,
        names: Sequence[str],
        seconds: float,
        baseline_seconds: float = 5.0,
        is_enough: Callable[[Counter[str]], bool] = lambda counts: False,
        meanwhile: Callable[[], None] = lambda: None,
    ) -> Outcome:
        """Measure the writers without and with an attack, and check the cluster afterwards."""
        # An earlier attack may have changed the leader. That was reported, and must not affect this measurement.
        self.leader = self.cluster.leader()
        load, leader_and_term = self.load(), self.leader_and_term()
        try:
            load.measure(1.0)
            memory = Memory(self.nodes)
            baseline = load.measure(baseline_seconds)
            with self.attack(*names) as attacks:
                meanwhile()
                under = load.measure(
                    seconds, lambda: is_enough(sum((attack.connections.counts for attack in attacks), Counter()))
                )
                outcome = Outcome(", ".join(names), baseline, under, 0)
                for attack in attacks:
                    outcome.counts.update(attack.connections.counts)
                    outcome.longest_seconds = max(outcome.longest_seconds, attack.connections.longest_seconds)
                    outcome.violations += self._violations_of(attack)
            outcome.growth_bytes = memory.growth()
        finally:
            load.close()
        budget_bytes = sum(ATTACKS[name].budget_bytes for name in names)
        outcome.violations += self.violations(load, outcome.under, leader_and_term) + _too_large(outcome, budget_bytes)
        return outcome

    def _violations_of(self, attack: AttackProcess) -> list[str]:
        limit = ATTACKS[attack.name].limit_seconds
        if not attack.is_running():
            return [f"the attack {attack.name} has ended by itself"]
        if limit is not None and attack.connections.longest_seconds > limit + SLACK_SECONDS:
            return [f"a connection of {attack.name} stayed for {attack.connections.longest_seconds:.1f} s, and not {limit:g} s"]
        return []

    def violations(self, load: Load, under: Figures, leader_and_term: tuple[str, int]) -> list[str]:
        """Return errors that no attack justifies:

        a pause, an election, a lost write, an exit, an internal error or a node that does not catch up.
        """
        found = []
        if under.longest_gap_seconds > GAP_SECONDS:
            found.append(f"no write was acknowledged for {under.longest_gap_seconds:.1f} s")
        if self.leader_and_term() != leader_and_term:
            found.append(f"leader and term were {leader_and_term} and are {self.leader_and_term()}")
        found += [f"{node.name} has ended" for node in self.nodes if not node.is_running()]
        found += load.lost(self.leader)
        end = wait_until(self.leader.status, "the leader answers")["commit_index"]
        for node in self.nodes:
            wait_until(lambda node=node: node.status().get("applied_index", 0) >= end, f"{node.name} has what was acknowledged")
        for node in self.nodes:
            found += [f"{node.name}: {line}" for line in node.log().splitlines() if any(word in line for word in DEFECTS)]
        return found

    # --- without an attacker (G23, G25) ---------------------------------------------------------

    def stopped(self, followers_count: int, seconds: float, padding_bytes: int = 16 * 1024) -> Outcome:
        """Suspend followers, which neither read nor close connections, while clients continue to write."""
        load, leader_and_term = self.load(padding_bytes=padding_bytes), self.leader_and_term()
        followers = [node for node in self.nodes if node is not self.leader][:followers_count]
        try:
            baseline = load.measure(2.0)
            memory = Memory([node for node in self.nodes if node not in followers])
            for node in followers:
                node.send_signal(signal.SIGSTOP)
            try:
                under = load.measure(seconds)
            finally:
                for node in followers:
                    node.send_signal(signal.SIGCONT)
            outcome = Outcome(f"{followers_count} followers stopped", baseline, under, memory.growth())
            after = load.measure(2.0)
            self.cluster.leader()
        finally:
            load.close()
        if followers_count == 1:
            outcome.violations += self.violations(load, under, leader_and_term)
        else:
            self.leader = self.cluster.leader()
            outcome.violations += self.violations(load, after, self.leader_and_term())
        outcome.violations += _too_large(outcome, KEPT_BYTES)
        return outcome

    def overloaded(self, seconds: float) -> tuple[Outcome, Figures]:
        """Send four times as many requests as the leader can handle, and measure the five seconds after that."""
        leader_and_term = self.leader_and_term()
        usual = self.load(64)
        try:
            usual.measure(1.0)
            memory = Memory(self.nodes)
            baseline = usual.measure(5.0)
            usual.close()
            much = self.load(256, ahead=4)
            try:
                under = much.measure(seconds)
            finally:
                much.close()
            after_load = self.load(64)
            try:
                after = after_load.measure(5.0)
            finally:
                after_load.close()
        finally:
            usual.close()
        outcome = Outcome("overload", baseline, under, memory.growth(), under.outcomes)
        for load in (usual, much, after_load):
            outcome.violations += self.violations(load, after, leader_and_term)
        outcome.violations += _too_large(outcome, KEPT_BYTES)
        return outcome, after

    def volume(self, total_bytes: int) -> Outcome:
        """Write this number of bytes, with snapshots and log compaction."""
        load, leader_and_term = self.load(padding_bytes=64 * 1024), self.leader_and_term()
        try:
            memory = Memory(self.nodes)
            baseline = load.measure(5.0)
            began = time.monotonic()
            under = Figures(0.0)
            while load.bytes_count < total_bytes and time.monotonic() - began < 1800:
                part = load.measure(5.0)
                gap_seconds = max(under.longest_gap_seconds, part.longest_gap_seconds)
                under = Figures(under.seconds + 5.0, under.times + part.times, under.outcomes + part.outcomes, gap_seconds)
        finally:
            load.close()
        outcome = Outcome(f"{load.bytes_count / MEBIBYTE:.0f} MiB written", baseline, under, memory.growth())
        # These writes are large enough to fill the history for watches as well.
        budget_bytes = KEPT_BYTES + limits.DEFAULTS.history_bytes
        outcome.violations += self.violations(load, under, leader_and_term) + _too_large(outcome, budget_bytes)
        return outcome

    def close(self) -> None:
        """Stop the measurement; the cluster stops the nodes."""
        self._recorder.close()
