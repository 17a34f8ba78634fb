"""What is done when a save succeeds, finds no room, or fails."""

import pytest
from twisted.internet.defer import succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraft.errors import StorageFailed, StorageFull
from hraft.node.environment import RunInThread
from hraft.node.events import EventLog
from hraft.node.log_writer import SMALL_SAVE_ENTRIES_COUNT, LogWriter
from hraft.raft.codec import new_entry
from hraft.raft.types import EntryKind, HardState, Save
from tests.support.node_clusters import environment_for
from tests.support.simulated_thread import SimulatedThread

SAVE = Save(1, HardState(1))


class FailingStorage:
    """Raises the given errors, one a call, then succeeds."""

    def __init__(self, *errors: Exception) -> None:
        self.errors = list(errors)
        self.tried: list[Save] = []

    def save(self, save: Save) -> None:
        self.tried.append(save)
        if self.errors:
            raise self.errors.pop(0)


class SavesTests(SynchronousTestCase):
    """One at a time, and never again what failed."""

    def start(self, *errors: Exception) -> LogWriter:
        self.clock = Clock()
        self.storage = FailingStorage(*errors)
        self.saved: list[Save] = []
        self.halted: list[str] = []
        thread = SimulatedThread(self.clock, 0.0)
        self.reasons: list[str | None] = []
        saved, halted, told = self.saved.append, self.halted.append, self.reasons.append
        environment = environment_for(
            clock=self.clock, storage=self.storage, run_in_writer=thread, save_in_writer=thread, halt=halted
        )
        saves = LogWriter(environment, saved, told, EventLog("node0"))
        saves.start(SAVE)
        self.clock.advance(0.0)
        return saves

    def test_a_durable_save_is_reported_once(self) -> None:
        saves = self.start()
        self.assertEqual(([SAVE], None), (self.saved, saves.in_flight))

    @pytest.mark.scenario("D3")
    def test_a_save_is_retried_on_a_full_disk(self) -> None:
        """No room leaves nothing on disk, so the very same save may be repeated; meanwhile nothing counts as saved."""
        saves = self.start(StorageFull("no space left"), StorageFull("no space left"))
        self.assertIn("no space left", str(saves.full_reason))
        self.assertEqual([], self.saved)
        self.clock.pump([1.0, 0.0, 1.0, 0.0])
        self.assertEqual(([SAVE] * 3, [SAVE]), (self.storage.tried, self.saved))
        self.assertIsNone(self.reasons.pop(), "whoever raised an alarm may clear it")
        self.assertTrue(all(self.reasons))
        self.assertIsNone(saves.full_reason)
        self.assertEqual(([], []), (self.halted, self.clock.getDelayedCalls()))

    @pytest.mark.scenario("D1")
    def test_a_failed_fsync_is_never_repeated(self) -> None:
        """The kernel may have dropped the pages: a second fsync that succeeds would vouch for nothing."""
        for error in (StorageFailed("fsync: EIO"), RuntimeError("anything else")):
            self.start(error)
            self.clock.pump([1.0] * 5)
            self.assertEqual(([SAVE], [], 1), (self.storage.tried, self.saved, len(self.halted)))

    def test_a_failure_is_described_in_one_sentence(self) -> None:
        """One sentence that says what failed, once; for what is not hraft's own, its type as well."""
        self.start(StorageFailed("/data/log: fdatasync failed: EIO; the data on disk is unknown"))
        self.assertEqual(
            ["writing the Raft log to disk failed: /data/log: fdatasync failed: EIO; the data on disk is unknown"], self.halted
        )
        self.start(RuntimeError("anything else"))
        self.assertEqual(["writing the Raft log to disk failed: RuntimeError('anything else')"], self.halted)

    def test_stopped_while_there_is_no_room(self) -> None:
        """A node that waits for room must still be able to stop."""
        saves = self.start(StorageFull("no space left"))
        saves.stop()
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_small_ones_may_be_waited_for(self) -> None:
        """The reactor thread may wait for a small save. A large save means many clients, which it must serve meanwhile."""
        small, large = (
            Save(1, HardState(1), entries=tuple(new_entry(index, 1, EntryKind.NOOP) for index in range(1, count + 1)))
            for count in (SMALL_SAVE_ENTRIES_COUNT, SMALL_SAVE_ENTRIES_COUNT + 1)
        )
        ways: list[tuple[str, Save]] = []

        def way(name: str) -> RunInThread:
            return lambda function, save: succeed(ways.append((name, save)))

        environment = environment_for(
            clock=Clock(), storage=FailingStorage(), run_in_writer=way("thread"), save_in_writer=way("waited")
        )
        saves = LogWriter(environment, self.ignored, self.ignored, EventLog("node0"))
        for save in (small, large):
            saves.start(save)
        self.assertEqual([("waited", small), ("thread", large)], ways)

    def ignored(self, told: object) -> None:
        """A callback that does nothing."""
