"""Run a cluster with clients and random faults, and check the results."""

import random
import shutil
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from tests.release.chaos import ending
from tests.release.chaos.clients import CLIENTS_COUNT, DEFAULT_READS_SHARE, EPOCH_SECONDS, Client
from tests.release.chaos.faults import FAULTS, Fault
from tests.release.chaos.links import Network
from tests.release.chaos.python_clients import PythonClients
from tests.release.chaos.stage import Stage
from tests.system.faults.mounts import forgetful_disk

START_SECONDS = 60.0
#: Maximum number of simultaneous faults, and the time between them.
FAULTS_AT_ONCE_COUNT = 2
CALM_SECONDS = (0.5, 3.0)
#: How long a recovered cluster is left without faults if the Python clients have achieved too little. Each of the three programs
#: must get the lock, and hold it for longer than its time to live.
RECOVERED_SECONDS = 12.0
_RECOVERY = "recovery"
#: Maximum extension of a run in which some kinds of faults have not occurred yet. Upgrades get this time for each node.
EXTRA_SECONDS = 60.0
#: Maximum extension of a run in which the Python clients have achieved too little so far.
PYTHON_CLIENTS_EXTRA_SECONDS = 300.0
_LOOK_SECONDS = 0.05
#: How often an extended run says what it still lacks, and how many of those things it names.
_NOTICE_SECONDS = 30.0
_NAMED_COUNT = 3


@dataclass
class Report:
    """The result of a run, which has passed if there is no violation."""

    operations_count: int = 0
    default_reads_count: int = 0
    outcomes: dict[str, int] = field(default_factory=dict)
    injected: dict[str, int] = field(default_factory=dict)
    elections_count: int = 0
    longest_gap_seconds: float = 0.0
    settle_seconds: float = 0.0
    kept_count: int = 0
    nodes_count: int = 0
    python_clients: str = "not used"
    violations: list[str] = field(default_factory=list)

    def lines(self) -> list[str]:
        """Return the report as text."""
        told = ", ".join(f"{count} {name}" for name, count in sorted(self.outcomes.items()))
        faults = ", ".join(f"{name} {count}" for name, count in sorted(self.injected.items()))
        return [
            f"operations: {self.operations_count} ({told})",
            f"checked reads of /key without a level: {self.default_reads_count}",
            f"Python clients: {self.python_clients}",
            f"faults: {sum(self.injected.values())} ({faults})",
            f"elections: {self.elections_count}; longest time without an acknowledged write: {self.longest_gap_seconds:.2f} s",
            f"settled {self.settle_seconds:.1f} s after the last fault; {self.kept_count} keys that were written once are on all "
            f"{self.nodes_count} nodes"
            if not self.violations
            else f"{len(self.violations)} violations:",
            *self.violations,
            "verdict: " + ("linearizable, nothing lost, all nodes equal" if not self.violations else "FAILED"),
        ]


class Run:
    """A single run. `close` stops every process; the caller closes the network."""

    def __init__(
        self,
        network: Network,
        folder: Path,
        nodes_count: int,
        seconds: float,
        seed: int,
        faults: list[str],
        say: Callable[[str], None],
        has_python_clients: bool = False,
    ) -> None:
        self._seconds = seconds
        self._seed = seed
        self._kinds = [kind for kind in faults if kind != "upgrade"]
        self._has_upgrades = "upgrade" in faults
        self._nodes_count = nodes_count
        self.stage = Stage(network, folder, random.Random(f"faults of {seed}"), "clock" in faults, say)
        self.stage.has_only_upgrades = not self._kinds
        self.record = self.stage.record
        self._clients: list[Client] = []
        self._python_clients = PythonClients(self.stage, seed) if has_python_clients else None
        self._mounts = ExitStack()
        self._deck: list[str] = []
        self._active: dict[str, tuple[Fault, float]] = {}
        self._finished_kinds: set[str] = set()

    def run(self) -> Report:
        """Run everything. Raises OSError if the cluster cannot be started."""
        self._start()
        first_term = int(self.stage.nodes[0].status()["term"])
        # In the previous release, a node without a majority answers a read without `level` from its own copy.
        default_reads_share = 0.0 if self._has_upgrades else DEFAULT_READS_SHARE
        for number in range(CLIENTS_COUNT):
            seed = f"{self._seed} {number}"
            self._clients.append(Client(f"client{number}", self.record, lambda: self.stage.nodes, seed, default_reads_share))
        for client in self._clients:
            client.start()
        if self._python_clients is not None:
            self._python_clients.start()
        try:
            self._torment()
        finally:
            self._heal()
        return self._judge(first_term)

    def _start(self) -> None:
        if "power-cut" in self._kinds:
            self.stage.disk = self._mounts.enter_context(forgetful_disk(self.stage.folder / "disk", "some", self._seed))
        first = self.stage.add_node([])
        if ending.wait_until_settled([first], START_SECONDS) is None:
            raise OSError(f"the first node does not start; see {first.log_path}:\n{first.log_path.read_text()[-2000:]}")
        for _ in range(self._nodes_count - 1):
            self.stage.add_node([first])
        if ending.wait_until_settled(self.stage.nodes, START_SECONDS) is None:
            raise OSError(f"{self._nodes_count} nodes do not become a cluster: {ending.describe(self.stage.nodes)}")

    def _torment(self) -> None:
        begun = time.monotonic()
        calm_until, epoch_ends = begun + 1.0, begun + EPOCH_SECONDS
        next_notice_at = begun + self._seconds
        while self._goes_on((now := time.monotonic()) - begun) and not self.stage.violations:
            if now >= next_notice_at:
                self._announce_extension(now - begun)
                next_notice_at = now + _NOTICE_SECONDS
            for kind in [kind for kind, (_, due_at) in self._active.items() if due_at <= now]:
                self._go_on(kind)
            if now >= epoch_ends:
                self.record.begin_epoch()
                epoch_ends = now + EPOCH_SECONDS
            # Upgrades and downgrades continue for the whole run, beside the other faults.
            if self._has_upgrades and "upgrade" not in self._active:
                self._active["upgrade"] = (FAULTS["upgrade"](self.stage), 0.0)
            if self._kinds and now >= calm_until and len(self._active.keys() - {"upgrade"}) < FAULTS_AT_ONCE_COUNT:
                self._begin_one()
                calm_until = time.monotonic() + self.stage.chance.uniform(*CALM_SECONDS)
            time.sleep(_LOOK_SECONDS)

    def _goes_on(self, seconds: float) -> bool:
        """Return whether the faults continue, after they have lasted for `seconds`."""
        if seconds < self._seconds:
            return True
        _, extra_seconds = self._extension()
        return seconds < self._seconds + extra_seconds

    def _extension(self) -> tuple[list[str], float]:
        """Return what the run still lacks, and by how many seconds it may be extended for that."""
        if self._is_upgrade_unfinished():
            return ["upgrade and downgrade of the nodes"], EXTRA_SECONDS * self._nodes_count
        if self._python_clients is not None and (missing := self._python_clients.missing()):
            return missing, PYTHON_CLIENTS_EXTRA_SECONDS
        if missing := [kind for kind in self._kinds if kind not in self.stage.injected]:
            return missing, EXTRA_SECONDS
        return [], 0.0

    def _announce_extension(self, seconds: float) -> None:
        missing, extra_seconds = self._extension()
        if missing:
            more = f" and {len(missing) - _NAMED_COUNT} more" if len(missing) > _NAMED_COUNT else ""
            left_seconds = self._seconds + extra_seconds - seconds
            self.stage.say(f"waiting up to {left_seconds:.0f} s more for: {', '.join(missing[:_NAMED_COUNT])}{more}")

    def _is_upgrade_unfinished(self) -> bool:
        return self._has_upgrades and "upgrade" not in self._finished_kinds

    def _begin_one(self) -> None:
        """Begin the next fault. Each kind occurs once before any is repeated, so that short runs contain all kinds."""
        if _RECOVERY in self._active:
            return
        if not self._deck:
            self._deck = self.stage.chance.sample(self._kinds, len(self._kinds))
            if self._python_clients is not None and self._python_clients.missing():
                self._deck.insert(0, _RECOVERY)
        kind = self._deck[-1]
        if kind not in self._active:
            self._deck.pop()
            fault = self._recover() if kind == _RECOVERY else FAULTS[kind](self.stage)
            self._active[kind] = (fault, 0.0)
            self._go_on(kind)

    def _recover(self) -> Fault:
        """Wait until the faults have ended and each node has a leader, and then leave the cluster alone for a while.

        A fault ends as soon as its nodes are started again. If they start slowly, the next fault hits them before they serve, so
        the clients can go for minutes without the time that they need to renew a lock.
        """
        stage = self.stage
        while self._active.keys() - {_RECOVERY, "upgrade"}:
            yield 0.1
        while not all(stage.leader_name([node]) for node in stage.nodes):
            stage.look_after(list(stage.nodes))
            yield 0.1
        stage.say(f"recovered; no faults for {RECOVERED_SECONDS:g} s")
        yield RECOVERED_SECONDS

    def _go_on(self, kind: str) -> None:
        fault = self._active[kind][0]
        try:
            self._active[kind] = (fault, next(fault) + time.monotonic())
        except StopIteration:
            del self._active[kind]
            self._finished_kinds.add(kind)

    def _heal(self) -> None:
        for fault, _ in self._active.values():
            fault.close()
        self._active.clear()
        for client in self._clients:
            client.stop()
        for client in self._clients:
            client.join(60)

    def _judge(self, first_term: int) -> Report:
        stage, record, nodes = self.stage, self.record, self.stage.nodes
        stage.say("healed; judging")
        begun = time.monotonic()
        violations = list(stage.violations)
        if self._is_upgrade_unfinished():
            violations.append("the run ended before the nodes were upgraded and downgraded")
        if not ending.accepts_write(nodes, ending.SETTLE_SECONDS):
            seconds = f"{ending.SETTLE_SECONDS:g} s"
            violations.append(f"no write is acknowledged {seconds} after the last fault: {ending.describe(nodes)}")
        if self._python_clients is not None:
            violations += self._python_clients.finish()
            self._python_clients.close()
        status = ending.wait_until_settled(nodes)
        settle_seconds = time.monotonic() - begun
        stage.look_after(list(nodes))
        violations += [words for words in stage.violations if words not in violations]
        if status is None:
            violations.append(f"not settled {ending.SETTLE_SECONDS:g} s after the last fault: {ending.describe(nodes)}")
        else:
            violations += ending.last_reads(record, nodes)
            violations += ending.differences(record, nodes)[:20]
        violations += ending.contradictions(record)
        violations += record.surprises
        term = max([int(one["term"]) for node in nodes if (one := node.status())], default=first_term)
        for node in nodes:
            node.terminate()
        violations += ending.unequal_disks(nodes) if status is not None else []
        violations += [defect for node in nodes for defect in node.defects()]
        operations = [operation for epoch in record.epochs for operation in epoch.operations]
        return Report(
            operations_count=len(operations),
            default_reads_count=sum(operation.is_default_read and operation.outcome == "ok" for operation in operations),
            outcomes=dict(record.outcomes),
            injected=dict(stage.injected),
            elections_count=term - first_term,
            longest_gap_seconds=record.longest_gap_seconds,
            settle_seconds=settle_seconds,
            kept_count=len(record.kept),
            nodes_count=len(nodes),
            python_clients="not used" if self._python_clients is None else self._python_clients.summary(),
            violations=violations,
        )

    def keep_history(self) -> None:
        """Write the histories into the run's folder. Also copy the data directories there if their disk is only in memory."""
        folder = self.stage.folder
        ending.write_history(self.record.epochs, folder / "history.jsonl")
        if self._python_clients is not None:
            self._python_clients.write_history(folder / "python-clients.jsonl")
        if self.stage.disk is not None:
            shutil.copytree(self.stage.disk.folder, folder, dirs_exist_ok=True)

    def close(self) -> None:
        """Stop all processes. Can be called twice."""
        for client in self._clients:
            client.stop()
        if self._python_clients is not None:
            self._python_clients.close()
        self.stage.end()
        self._mounts.close()
