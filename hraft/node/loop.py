"""Schedules a node's work as turns and ticks.

A turn processes the Raft core's output once for all events of an event loop iteration. A tick advances the node's timers at a
fixed interval. `hraft.node.runtime` implements both.
"""

from collections.abc import Callable

from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import LoopingCall
from twisted.python.failure import Failure

from hraft.node.environment import Environment
from hraft.node.events import EventLog


class Loop:
    """Calls `on_turn` once after each batch of events (a "turn"), and `on_tick` at a fixed interval (a "tick").

    An exception in either callback halts the node.
    """

    def __init__(
        self, environment: Environment, events: EventLog, on_turn: Callable[[], None], on_tick: Callable[[], None]
    ) -> None:
        self._clock = environment.clock
        self._halt = environment.halt
        self._ticked = environment.ticked
        self._tick_seconds = environment.timing.tick_seconds
        self._events = events
        self._on_turn = on_turn
        self._on_tick = on_tick
        self._ticking = LoopingCall(self._tick)
        self._ticking.clock = environment.clock
        self._next_turn: IDelayedCall | None = None
        self._is_turning = False
        #: Whether `turn` was called again while `on_turn` was still running.
        self._needs_another_turn = False
        self.is_stopped = False

    def start(self) -> None:
        """Start the periodic ticks.

        Ticks that are missed while the process is paused, for example by garbage collection, are skipped. So a pause counts as
        one tick, and the node reads its waiting messages before its election timeout expires, unless only that tick was left.
        `hraft.raft.election.leader_disconnected` has the exception: a connection to the leader that is already closed.
        """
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

    def wake(self) -> None:
        """Schedule `on_turn` to run after all events of this event loop iteration. Call this after changing the Raft core."""
        if self._next_turn is None and not self.is_stopped:
            self._next_turn = self._clock.callLater(0, self._woken)

    def turn_unless_scheduled(self) -> None:
        """Run `on_turn` now, unless an earlier event of this event loop iteration has already scheduled it with `wake`."""
        if self._next_turn is None:
            self.turn()

    def turn(self) -> None:
        """Run `on_turn` now. If this method is called again while `on_turn` is running, run `on_turn` once more afterwards."""
        if self.is_stopped:
            return
        # A reentrant call. It happens when a disk write finishes so fast that its callback runs inside `LogWriter.start`.
        if self._is_turning:
            self._needs_another_turn = True
            return
        self._is_turning = True
        try:
            for _ in range(2):
                self._needs_another_turn = False
                self._on_turn()
                if self.is_stopped or not self._needs_another_turn:
                    break
        except Exception:
            self.fail()
        finally:
            self._is_turning = False
        # `on_turn` has already run twice, so let the reactor handle other events before the third run.
        if self._needs_another_turn:
            self.wake()

    def _woken(self) -> None:
        self._next_turn = None
        self.turn()

    def _tick(self) -> None:
        self._ticked()
        try:
            self._on_tick()
        except Exception:
            self.fail()
            return
        self.turn()

    def fail(self) -> None:
        """Log the exception that is being handled and halt the node, because the Raft core's state may now be inconsistent."""
        failure = Failure()
        self._events.defect(failure)
        self._halt(f"internal error: {failure.value!r}")
