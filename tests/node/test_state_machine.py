"""The state machine and what waits for it."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraft import limits
from hraft.errors import LogCorrupted, OutcomeUnknown
from hraft.node.answers import ResponseScheduler
from hraft.node.events import EventLog
from hraft.node.interface import BackgroundChecks, Quota, SnapshotPolicy
from hraft.node.proposals import Applied, Proposals
from hraft.node.state_machine import APPLY_TURN_ENTRIES_COUNT, APPLY_TURN_SECONDS, Applier
from hraft.raft.codec import new_entry
from hraft.raft.types import Configuration, Entry, EntryId, EntryKind, Snapshot
from tests.support.node_clusters import Outcome, environment_for
from tests.support.simulated_thread import SimulatedThread


class RecordingMachine:
    """A state machine that remembers what it was given, and may take its time."""

    def __init__(self, clock: Clock, lines: Iterable[bytes] = ()) -> None:
        self.clock = clock
        self.applied = [line.decode() for line in lines]
        self.seconds_each = 0.0

    def apply(self, index: int, command: bytes) -> str:
        self.clock.rightNow += self.seconds_each
        if command == b'"broken"':
            raise ValueError("a state machine must never raise")
        self.applied.append(f"{index}:{command.decode()}")
        return f"did {index}"

    def snapshot(self) -> Iterable[bytes]:
        return [line.encode() for line in self.applied]

    def restored(self, lines: Iterable[bytes]) -> RecordingMachine:
        return RecordingMachine(self.clock, lines)


class FakeStorage:
    """Storage, as far as reading snapshots goes."""

    def __init__(self) -> None:
        self.read: list[int] = []
        self.missing: set[int] = set()

    @contextmanager
    def read_snapshot(self, snapshot: Snapshot) -> Iterator[Iterator[bytes]]:
        self.read.append(snapshot.index)
        if snapshot.index in self.missing:
            raise LogCorrupted(f"no snapshot of entry {snapshot.index}")
        yield iter([b"up to %d" % snapshot.index])


def commands(first: int, last: int) -> tuple[Entry, ...]:
    return tuple(new_entry(index, 1, EntryKind.COMMAND, b"%d" % index) for index in range(first, last + 1))


def snapshot_at(index: int) -> Snapshot:
    return Snapshot(index, 1, Configuration(voters={"node0": "node0:1"}))


class ApplyingTests(SynchronousTestCase):
    """In order, once each, and never too much at a time."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.shelf = FakeStorage()
        self.proposals = Proposals(ResponseScheduler(self.clock))
        self.halted: list[str] = []
        self.heard_count = 0
        self.thread = SimulatedThread(self.clock, 1.0)
        storage: Any = self.shelf
        machine: Any = RecordingMachine(self.clock)
        environment = environment_for(clock=self.clock, storage=storage, run_in_background=self.thread, halt=self.halted.append)
        self.applying = Applier(environment, machine, self.proposals, self.heard, EventLog("node0"))

    def heard(self) -> None:
        self.heard_count += 1

    @property
    def tape(self) -> RecordingMachine:
        machine = self.applying.state_machine
        assert isinstance(machine, RecordingMachine)
        return machine

    @pytest.mark.scenario("L19")
    def test_entries_are_applied_in_order_and_return_results(self) -> None:
        """Who proposed an entry gets the state machine's own answer to it; entries that are no commands are not for it."""
        waiting = Outcome(self.proposals.wait(EntryId(1, 2), 0.0))
        configuration = Configuration(voters={"node0": "node0:1"})
        self.applying.committed((new_entry(1, 1, EntryKind.CONFIGURATION, configuration=configuration), *commands(2, 3)))
        self.applying.committed((new_entry(4, 1, EntryKind.NOOP), *commands(5, 5)))
        self.assertEqual(["2:2", "3:3", "5:5"], self.tape.applied)
        self.assertEqual(Applied(2, "did 2"), waiting.value)
        self.assertEqual((EntryId(1, 5), configuration), (self.applying.applied_id, self.applying.configuration))

    def test_entries_per_turn_are_limited(self) -> None:
        """A long log to apply must not keep heartbeats from leaving."""
        self.applying.committed(commands(1, APPLY_TURN_ENTRIES_COUNT + 1))
        self.assertEqual(APPLY_TURN_ENTRIES_COUNT, len(self.tape.applied))
        self.clock.advance(0.0)
        self.assertEqual(APPLY_TURN_ENTRIES_COUNT + 1, len(self.tape.applied))

    def test_time_per_turn_is_limited(self) -> None:
        """Entries may be large, and the answers to clients take longer than the entries."""
        self.tape.seconds_each = APPLY_TURN_SECONDS / 10
        self.applying.committed(commands(1, 200))
        self.assertLess(len(self.tape.applied), 100)
        self.clock.pump([0.0] * 20)
        self.assertEqual(200, len(self.tape.applied))

    def test_a_turn_ends_after_one_expensive_entry(self) -> None:
        """The time is checked after each entry, because 32 entries of 10,000 keys can take several seconds."""
        self.tape.seconds_each = APPLY_TURN_SECONDS
        self.applying.committed(commands(1, 3))
        self.assertEqual(["1:1"], self.tape.applied)
        self.clock.advance(0.0)
        self.assertEqual(["1:1", "2:2", "3:3"], self.tape.applied)

    @pytest.mark.scenario("L24")
    def test_the_lag_is_bounded(self) -> None:
        """What cannot be applied should not be taken: refused while too much is committed and not applied."""
        self.applying.expect_restore(snapshot_at(3))
        self.applying.committed(commands(4, 4 + limits.APPLY_LAG_ENTRIES_COUNT))
        self.assertGreater(len(self.applying.queue), limits.APPLY_LAG_ENTRIES_COUNT)
        self.applying.restore(self.applying._restore)  # type: ignore[arg-type]
        self.clock.pump([1.0] + [0.0] * 200)
        self.assertEqual(4 + limits.APPLY_LAG_ENTRIES_COUNT, self.applying.applied_id.index)

    @pytest.mark.scenario("S7")
    def test_what_is_committed_during_a_restore_waits(self) -> None:
        """The old state machine is behind the snapshot, the new one is not there yet: neither may take the entries."""
        self.applying.committed(commands(1, 2))
        snapshot = snapshot_at(9)
        self.applying.expect_restore(snapshot)
        self.applying.restore(snapshot)
        self.applying.committed(commands(10, 11))
        self.assertEqual(["1:1", "2:2"], self.tape.applied)
        self.clock.advance(1.0)
        self.assertEqual(["up to 9", "10:10", "11:11"], self.tape.applied)
        self.assertEqual((EntryId(1, 11), snapshot.configuration), (self.applying.applied_id, self.applying.configuration))

    def test_entries_that_waited_and_are_in_the_snapshot_are_not_applied_again(self) -> None:
        """A snapshot may overtake entries that were committed but had to wait for their turn; their clients cannot know."""
        late = APPLY_TURN_ENTRIES_COUNT + 1
        self.applying.committed(commands(1, late + 2))
        waiting = Outcome(self.proposals.wait(EntryId(1, late + 2), 0.0))
        self.applying.expect_restore(snapshot_at(late + 5))
        self.assertIsInstance(waiting.error, OutcomeUnknown)
        self.applying.committed(commands(late + 6, late + 6))
        self.applying.restore(self.applying._restore)  # type: ignore[arg-type]
        self.clock.advance(1.0)
        self.assertEqual([f"up to {late + 5}", f"{late + 6}:{late + 6}"], self.tape.applied)

    @pytest.mark.scenario("S13")
    def test_two_snapshots_in_short_order(self) -> None:
        """The newer one counts, also when the older one's file has gone before it was read to the end."""
        first, second = snapshot_at(5), snapshot_at(9)
        self.applying.expect_restore(first)
        self.applying.restore(first)
        self.shelf.missing.add(5)
        self.applying.expect_restore(second)
        self.applying.restore(second)
        self.applying.committed(commands(10, 10))
        self.clock.pump([1.0, 1.0])
        self.assertEqual((["up to 9", "10:10"], []), (self.tape.applied, self.halted))
        self.assertEqual([5, 9], self.shelf.read)

    @pytest.mark.scenario("S13")
    def test_the_older_of_two_snapshots_is_not_shown(self) -> None:
        """Not even briefly, because the entries between the two snapshots are missing and could not be applied to it."""
        first, second = snapshot_at(5), snapshot_at(9)
        self.applying.expect_restore(first)
        self.applying.restore(first)
        self.applying.expect_restore(second)
        self.applying.committed(commands(10, 10))
        self.clock.advance(1.0)
        self.assertEqual(([], True), (self.tape.applied, self.applying.is_restoring))
        self.applying.restore(second)
        self.clock.pump([1.0, 1.0])
        self.assertEqual((["up to 9", "10:10"], []), (self.tape.applied, self.halted))

    @pytest.mark.scenario("S13")
    def test_a_snapshot_is_loaded_only_once_it_is_durable(self) -> None:
        """The first of two is loaded before the save of the second is done: the second has no file name on the disk yet."""
        first, second = snapshot_at(5), snapshot_at(9)
        self.applying.expect_restore(first)
        self.applying.restore(first)
        self.applying.expect_restore(second)
        self.shelf.missing.add(9)
        self.clock.pump([1.0, 1.0])
        self.assertEqual(([], [5]), (self.halted, self.shelf.read))
        self.shelf.missing.clear()
        self.applying.restore(second)
        self.clock.pump([1.0, 1.0])
        self.assertEqual((["up to 9"], []), (self.tape.applied, self.halted))

    def test_a_snapshot_that_cannot_be_read_stops_the_node(self) -> None:
        """It was verified when it came, so the disk is not what it was; and there is no state to go on from."""
        self.shelf.missing.add(5)
        snapshot = snapshot_at(5)
        self.applying.expect_restore(snapshot)
        self.applying.restore(snapshot)
        self.clock.advance(1.0)
        self.assertEqual(1, len(self.halted))

    @pytest.mark.scenario("X4")
    def test_a_state_machine_that_raises_stops_the_node(self) -> None:
        """Skipping the entry would make this node differ from the others for ever."""
        self.applying.committed((*commands(1, 1), new_entry(2, 1, EntryKind.COMMAND, b'"broken"'), *commands(3, 3)))
        self.assertEqual((["1:1"], 1), (self.tape.applied, len(self.halted)))
        self.assertEqual(1, len(self.flushLoggedErrors(ValueError)))

    def test_counts_since_the_last_snapshot(self) -> None:
        """The counts decide when the next snapshot is due. A received snapshot resets them, like one that the node takes."""
        self.applying.committed(commands(1, 3))
        size_bytes = sum(entry.size_bytes for entry in commands(1, 3))
        counted = (self.applying.entries_since_snapshot_count, self.applying.bytes_since_snapshot)
        self.assertEqual((3, size_bytes), counted)
        self.applying.restore_now(snapshot_at(9))
        self.assertEqual((0, 0), (self.applying.entries_since_snapshot_count, self.applying.bytes_since_snapshot))


class GrowingState:
    """An applier whose state grows by the size of each entry. It takes each snapshot as soon as it is due."""

    def __init__(self, longest_log_bytes: int, entries_count: int = 10**6) -> None:
        self.size_bytes, clock = 0, Clock()
        quota = Quota(10**9, lambda _: self.size_bytes, len, lambda *_: True)
        environment = environment_for(
            clock=clock,
            snapshot_policy=SnapshotPolicy(entries_count, log_bytes=1_000),
            background_checks=BackgroundChecks(quota=quota, longest_log_bytes=longest_log_bytes),
        )
        self.applier = Applier(
            environment, RecordingMachine(clock), Proposals(ResponseScheduler(clock)), lambda: None, EventLog("node0")
        )

    def log_until_snapshot(self) -> int:
        """Return the bytes of the log before the next snapshot."""
        applier = self.applier
        while not applier.is_snapshot_due:
            entries = commands(applier.applied_id.index + 1, applier.applied_id.index + 1)
            self.size_bytes += len(entries[0].line)
            applier.committed(entries)
        log_bytes = applier.bytes_since_snapshot
        applier.snapshot_taken()
        return log_bytes


def test_the_log_between_snapshots_grows_with_the_state_up_to_a_limit() -> None:
    state = GrowingState(longest_log_bytes=6_000)
    assert [state.log_until_snapshot() // 1_000 for _ in range(6)] == [1, 1, 2, 4, 6, 6]
    state.size_bytes = -(10**6)
    assert state.log_until_snapshot() // 1_000 == 1


def test_chosen_limits_hold_for_a_large_state() -> None:
    for state in (GrowingState(longest_log_bytes=0), GrowingState(10**6, entries_count=5)):
        assert max(state.log_until_snapshot() for _ in range(20)) < 1_200
