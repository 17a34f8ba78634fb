"""The event loop around the Raft core: all events of one turn of the reactor go to the core, then one `Ready` is executed.

    messages, proposals, ticks, finished saves --> RaftNode --> ready() --> send, save, restore, apply, answer reads
                                                       ^                       |
                                                       '------- saved ---------'

While a save is in flight, new entries accumulate and form the next save: group commit without a timer.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from hraft.errors import StorageFull, in_words
from hraft.metrics import COUNT_BOUNDS, Histogram
from hraft.node.environment import Environment
from hraft.node.events import EventLog
from hraft.raft.node import RaftNode
from hraft.raft.types import AppendEntries, Envelope, InstallSnapshot, Ready, Save, Snapshot

if TYPE_CHECKING:
    from hraft.node.runtime import NodeRuntime

#: A save of up to this many entries is small: the reactor thread waits for it briefly.
SMALL_SAVE_ENTRIES_COUNT = 2
STORAGE_RETRY_SECONDS = 1.0


_log = Logger()


class Loop:
    """Passes events to the Raft core and executes what it returns. After changing the core directly, call `wake`."""

    def __init__(self, environment: Environment, node: RaftNode, runtime: NodeRuntime, events: EventLog) -> None:
        self._clock = environment.clock
        self._transport = environment.transport
        self._halt = environment.halt
        self._ticked = environment.ticked
        self._tick_seconds = environment.timing.tick_seconds
        self._node = node
        self._runtime = runtime
        self._events = events
        self._ticking = LoopingCall(self._tick)
        self._ticking.clock = environment.clock
        self._next_turn: IDelayedCall | None = None
        self._is_turning = False
        #: Whether `turn` was called during a turn.
        self._needs_another_turn = False
        self.is_stopped = False
        #: When the present turn began: every message that it sends is sent later.
        self.turn_began_at = 0.0
        #: A received snapshot that the state machine is restored from once the save that installs it is done.
        self._restore: Snapshot | None = None

    def start(self) -> None:
        """Start the ticks. Missed ticks are skipped, so that messages are read first after a pause of this process (X6)."""
        self._ticking.start(self._tick_seconds, now=False)
        self.wake()

    def stop(self) -> None:
        """Stop the ticks, and ignore all further events."""
        self.is_stopped = True
        if self._ticking.running:
            self._ticking.stop()
        if self._next_turn is not None:
            self._next_turn.cancel()
            self._next_turn = None

    # --- events ----------------------------------------------------------------------------------

    def receive(self, envelopes: Iterable[Envelope]) -> None:
        """Handle messages from a peer, then execute a turn, unless other events of this reactor turn have scheduled one."""
        for envelope in envelopes:
            if self.is_stopped:
                return
            try:
                dropped_reason = self._node.step(envelope)
                if type(envelope.message) is AppendEntries:
                    self._runtime.staleness.received(envelope.sender, envelope.message)
            except Exception:
                self.fail()
                return
            if dropped_reason is not None:
                _log.debug(
                    "{node}: dropped a message from {peer}: {why}", node=envelope.to, peer=envelope.sender, why=dropped_reason
                )
        if self._next_turn is None:
            self.turn()

    def saved(self, save: Save) -> None:
        """Handle a finished save. Messages that waited for it are sent at once."""
        if self.is_stopped:
            return
        try:
            self._node.saved(save.number)
            if save.install is not None and self._restore is not None and save.install.snapshot.id == self._restore.id:
                restore, self._restore = self._restore, None
                self._runtime.applier.restore(restore)
        except Exception:
            self.fail()
            return
        self.turn()

    def wake(self) -> None:
        """Schedule a turn after all events of the present turn of the reactor."""
        if self._next_turn is None and not self.is_stopped:
            self._next_turn = self._clock.callLater(0, self._woken)

    def _woken(self) -> None:
        self._next_turn = None
        self.turn()

    def _tick(self) -> None:
        self._ticked()
        try:
            self._node.tick()
            self._runtime.tick()
        except Exception:
            self.fail()
            return
        self.turn()

    # --- one turn --------------------------------------------------------------------------------

    def turn(self) -> None:
        """Execute one `Ready`, and a second one if a save finished meanwhile."""
        if self.is_stopped:
            return
        if self._is_turning:  # A save finished before `LogWriter.start` returned.
            self._needs_another_turn = True
            return
        self._is_turning = True
        runtime = self._runtime
        try:
            for _ in range(2):
                self._needs_another_turn = False
                self.turn_began_at = self._clock.seconds()
                if runtime.reads.gathered:
                    runtime.forward_reads()
                ready = self._node.ready()
                if ready is not None:
                    self._execute(ready)
                if not self.is_stopped:
                    runtime.after_turn()
                if self.is_stopped or not self._needs_another_turn:
                    break
        except Exception:
            self.fail()
        finally:
            self._is_turning = False
        if self._needs_another_turn:  # Let the reactor handle other events before a third `Ready`.
            self.wake()

    def _execute(self, ready: Ready) -> None:
        runtime = self._runtime
        if ready.restore is not None:
            self._restore = ready.restore
            runtime.applier.expect_restore(ready.restore)
        # Send before saving, so that the disks of all nodes work in parallel (Section 10.2.1).
        for envelope in ready.send:
            if type(envelope.message) is InstallSnapshot:
                runtime.snapshot_sender.start(envelope.to, envelope.message.term)
            else:
                self._transport.send(envelope)
        if ready.save is not None:
            runtime.log_writer.start(ready.save)
            if self.is_stopped:
                return
        if ready.committed:
            runtime.applier.committed(ready.committed)
            # A whole log may be committed at once; the core returns it in parts.
            if ready.committed[-1].index < self._node.commit_index:
                self.wake()
        if ready.reads:
            runtime.reads.confirmed(ready.reads)

    def fail(self) -> None:
        """Stop the node because of the exception that is being handled: the state of the core may be inconsistent (X4)."""
        failure = Failure()
        self._events.defect(failure)
        self._halt(f"internal error: {failure.value!r}")


class LogWriter:
    """Writes saves in the writer thread, one at a time.

    A failed save is never repeated, because it is unknown what a failed fsync left on disk (D1). A full disk is different: it
    leaves nothing of the save behind, so the same save is retried until there is room (D3). Until then, `NodeRuntime.propose`
    rejects writes. `DiskSpace` rejects them earlier, as soon as the free space falls below a reserve.
    """

    def __init__(
        self,
        environment: Environment,
        saved: Callable[[Save], None],
        set_disk_full: Callable[[str | None], None],
        events: EventLog,
        must_wait: Callable[[], bool] = lambda: False,
    ) -> None:
        """Call `saved` after each save, and `set_disk_full` with a reason while the disk is full, then with None.

        Saves of entries are delayed while `must_wait` returns true, as if the disk were slow.
        """
        self._must_wait = must_wait
        self._environment = environment
        self._clock = environment.clock
        self._saved = saved
        self._set_disk_full = set_disk_full
        self._events = events
        self._retry: IDelayedCall | None = None
        self._is_stopped = False
        self._began_at = 0.0
        self.in_flight: Save | None = None
        #: Why nothing can be saved now, or None.
        self.full_reason: str | None = None
        #: The duration of saves, the number of entries in each, and how often the disk was full.
        self.seconds = Histogram()
        self.entries = Histogram(COUNT_BOUNDS)
        self.full_count = 0

    def start(self, save: Save) -> None:
        assert self.in_flight is None, (self.in_flight, save)
        self.in_flight = save
        self._began_at = self._clock.seconds()
        self._write()

    def stop(self) -> None:
        """Stop retrying, and do not report the result of the save in flight."""
        self._is_stopped = True
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None

    def _write(self) -> None:
        self._retry = None
        assert self.in_flight is not None
        if self.in_flight.entries and self._must_wait():
            self._retry = self._clock.callLater(self._environment.timing.tick_seconds, self._write)
            return
        # A small save means few clients, so the reactor thread can wait for it. A large one means many clients.
        is_small = len(self.in_flight.entries) <= SMALL_SAVE_ENTRIES_COUNT
        run = self._environment.save_in_writer if is_small else self._environment.run_in_writer
        run(self._environment.storage.save, self.in_flight).addCallbacks(self._done, self._failed)

    def _done(self, _: object) -> None:
        save, self.in_flight = self.in_flight, None
        if self.full_reason is not None:
            self.full_reason = None
            self._events.disk_has_room()
            self._set_disk_full(None)
        assert save is not None
        self.seconds.observe(self._clock.seconds() - self._began_at)
        self.entries.observe(len(save.entries))
        if not self._is_stopped:
            self._saved(save)

    def _failed(self, failure: Failure) -> None:
        if not failure.check(StorageFull):
            self._environment.halt(f"a save failed: {in_words(failure.value)}")
            return
        self.full_count += 1
        if self.full_reason is None:
            self._events.disk_is_full(str(failure.value))
        self.full_reason = f"the disk is full: {failure.value}"
        self._set_disk_full(self.full_reason)
        if not self._is_stopped:
            self._retry = self._clock.callLater(STORAGE_RETRY_SECONDS, self._write)
