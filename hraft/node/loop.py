"""Decides when a node works: one turn for all events of a turn of the reactor, and ticks at a fixed interval.

`hraft.node.runtime` defines what a turn and a tick do.
"""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import LoopingCall
from twisted.python.failure import Failure

from hraft.node.environment import Environment
from hraft.node.events import EventLog


class Loop:
    """Calls `on_turn` after events, and `on_tick` at each tick. An exception in either of them stops the node."""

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
        #: Whether `turn` was called during a turn.
        self._needs_another_turn = False
        self.is_stopped = False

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

    def wake(self) -> None:
        """Schedule a turn after all events of the present turn of the reactor. Call this after changing the Raft core."""
        if self._next_turn is None and not self.is_stopped:
            self._next_turn = self._clock.callLater(0, self._woken)

    def turn_unless_scheduled(self) -> None:
        """Execute a turn now, unless other events of this reactor turn have scheduled one."""
        if self._next_turn is None:
            self.turn()

    def turn(self) -> None:
        """Execute a turn now, and a second one if this is called again meanwhile."""
        if self.is_stopped:
            return
        if self._is_turning:  # A save finished before `LogWriter.start` returned.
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
        if self._needs_another_turn:  # Let the reactor handle other events before a third turn.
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
        """Stop the node because of the exception that is being handled: the state of the core may be inconsistent (X4)."""
        failure = Failure()
        self._events.defect(failure)
        self._halt(f"internal error: {failure.value!r}")
