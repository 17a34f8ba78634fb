"""Reads the lines of a state machine for a snapshot, a backup or a comparison, before later commands can change them.

Such a reading is a *capture*. Nothing shows whether an application's lines share objects with its state, so committed entries
wait until the lines are read. The node keeps taking part in Raft in the meantime. There are four cases:

- A method with `yield` is read in the reactor thread, in slices, because it may use a database that belongs to that thread.
  Reads, `check` and other captures wait too, because they may share a cursor with the suspended generator.
- A list is copied at once.
- The lines of hraft's store come from a copy that never changes, so nothing waits for them.
- Any other iterator is read in another thread. Entries wait only for a limited time, because the iterator may run over a huge
  copy of the state. They do not wait for a comparison, because all members compare at once, and the whole cluster would stall.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing
from inspect import isgeneratorfunction, unwrap
from itertools import chain
from typing import Any, Literal

from twisted.internet.defer import Deferred, DeferredLock, maybeDeferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from hraft.limits import READ_TIMEOUT_SECONDS
from hraft.node.environment import RunInThread
from hraft.node.events import EventLog
from hraft.node.interface import StateMachine, is_store

#: A method with `yield` is read for this long without returning to the event loop. Most states need no more time.
FIRST_SLICE_SECONDS = 0.1
#: How long lines are read in each later event loop iteration. A thread reads in such slices too, because a thread that never
#: pauses would make the reactor thread wait for the GIL after each system call.
SLICE_SECONDS = 0.02
#: The longest time for which entries wait while another thread reads an iterator.
ITERATOR_WAIT_SECONDS = 3.0

MANUAL = "docs/use/embedding.md#large-states"

Method = Literal["snapshot", "canonical_lines"]


def uses_yield(state_machine: StateMachine) -> bool:
    """Return whether `snapshot` or `canonical_lines` contains `yield`. One of them often returns the result of the other."""
    methods = filter(None, (state_machine.snapshot, getattr(state_machine, "canonical_lines", None)))
    return any(isgeneratorfunction(unwrap(each, stop=isgeneratorfunction)) for each in methods)


class Captures:
    """The captures that are in progress on one node."""

    def __init__(self, clock: IReactorTime, events: EventLog, changed: Callable[[], None]) -> None:
        """`changed()` is called after `generators_count` has changed, and after `holds_count` has decreased."""
        self._clock = clock
        self._events = events
        self._changed = changed
        #: The number of captures for which entries must wait.
        self.holds_count = 0
        #: The number of captures of a method with `yield`. Until they have ended, nothing else may use the state machine.
        self.generators_count = 0
        self._one_generator_at_a_time = DeferredLock()
        self._running: list[Deferred[Any]] = []
        self._waiting: dict[Deferred[None], None] = {}
        self._has_warned = False

    def take(self, state_machine: StateMachine, method: Method, run_in_thread: RunInThread) -> Deferred[Iterable[bytes]]:
        """Return the lines that a method of the state machine gives for the present state.

        The caller must iterate over the result with `run_in_thread`, because an iterator may be bound to the thread that has
        started it. Fails with the method's exception, or with CancelledError if the node stops.
        """
        if uses_yield(state_machine):
            return maybeDeferred(self._take_generator, state_machine, method)
        return maybeDeferred(self._take_iterable, state_machine, method, run_in_thread)

    def after_generators(self) -> Deferred[None]:
        """Return a Deferred that fires the next time that `generators_count` falls to 0."""
        waiting: Deferred[None] = Deferred(lambda cancelled: self._waiting.pop(cancelled))
        self._waiting[waiting] = None
        return waiting

    def stop(self) -> None:
        """Cancel all captures."""
        for reading in self._running[::-1]:
            reading.cancel()

    # --- methods with yield ----------------------------------------------------------------------

    def _take_generator(self, state_machine: StateMachine, method: Method) -> Deferred[Iterable[bytes]]:
        def call_at_first_line() -> Generator[bytes]:
            yield from getattr(state_machine, method)()

        source = call_at_first_line()
        lines: list[bytes] = []
        began_at = self._clock.seconds()
        if not self.generators_count and self._read_slice(source, lines, FIRST_SLICE_SECONDS):
            return succeed(lines)

        async def read_rest() -> Iterable[bytes]:
            with closing(source):
                while not await deferLater(self._clock, 0, self._read_slice, source, lines, SLICE_SECONDS):
                    pass
            seconds = self._clock.seconds() - began_at
            if seconds > READ_TIMEOUT_SECONDS:
                self._warn_once(f"commands and reads waited {seconds:.0f} s for `{method}`, and may have timed out: {MANUAL}")
            return lines

        self.holds_count += 1
        self.generators_count += 1
        reading = self._track(self._one_generator_at_a_time.run(read_rest), self._generator_ended)
        self._changed()
        return reading

    def _generator_ended(self) -> None:
        self.generators_count -= 1
        while self._waiting and not self.generators_count:
            oldest = next(iter(self._waiting))
            del self._waiting[oldest]
            oldest.callback(None)
        self._release_entries()

    # --- lists and other iterators ---------------------------------------------------------------

    def _take_iterable(
        self, state_machine: StateMachine, method: Method, run_in_thread: RunInThread
    ) -> Deferred[Iterable[bytes]]:
        result: Iterable[bytes] = getattr(state_machine, method)()
        if isinstance(result, (list, tuple)):
            return succeed(list(result))
        if is_store(state_machine) or method == "canonical_lines":
            return succeed(result)

        async def read() -> Iterable[bytes]:
            source = chain(result)  # Unlike `iter`, `chain` leaves even the call of `__iter__` to the other thread.
            lines: list[bytes] = []
            while timeout.active():
                if await run_in_thread(self._read_slice, source, lines, SLICE_SECONDS):
                    return lines
            return chain(lines, source)

        def ended() -> None:
            if timeout.active():
                timeout.cancel()
                self._release_entries()

        self.holds_count += 1
        timeout = self._clock.callLater(ITERATOR_WAIT_SECONDS, self._iterator_timed_out)
        return self._track(Deferred.fromCoroutine(read()), ended)

    def _iterator_timed_out(self) -> None:
        self._warn_once(
            f"the result of `snapshot` was not read within {ITERATOR_WAIT_SECONDS:g} s, so commands are applied while the rest "
            "is read. The result must come from a copy that includes each value that `apply` changes, or a restart applies "
            f"these commands twice. A `snapshot` with `yield` needs no copy: {MANUAL}"
        )
        self._release_entries()

    # --- both kinds ------------------------------------------------------------------------------

    def _read_slice(self, source: Iterator[bytes], lines: list[bytes], seconds: float) -> bool:
        """Append lines from `source` to `lines` for about `seconds`. Return True if the source is exhausted."""
        deadline = self._clock.seconds() + seconds
        for line in source:
            lines.append(line)
            if self._clock.seconds() >= deadline:
                return False
        return True

    def _track[T](self, reading: Deferred[T], ended: Callable[[], None]) -> Deferred[T]:
        """Let `stop` cancel a capture, and call `ended()` when the capture has succeeded, failed or been cancelled."""

        def finish(result: Any) -> Any:
            self._running.remove(reading)
            ended()
            return result

        self._running.append(reading)
        return reading.addBoth(finish)

    def _release_entries(self) -> None:
        self.holds_count -= 1
        self._changed()

    def _warn_once(self, text: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            self._events.warn_application(text)
