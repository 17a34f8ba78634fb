"""A worker thread for blocking calls, and throttling for CPU-bound background work."""

import time
from collections.abc import Callable, Iterable, Iterator
from queue import SimpleQueue
from threading import Lock, Thread, current_thread
from typing import Any

from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

#: CPU-bound background work runs for this long (one burst) before `throttled` makes it release the GIL.
BACKGROUND_BURST_SECONDS = 0.001
#: How long background work releases the GIL after each burst.
BACKGROUND_PAUSE_SECONDS = 0.0001
#: If other threads have used at least this much CPU time since the last pause, the background work takes a longer rest.
BACKGROUND_OTHERS_SECONDS = 0.00002
#: The longer rest lasts this many times as long as the preceding burst of work.
BACKGROUND_REST_RATIO = 3
#: The upper limit for the longer rest.
BACKGROUND_REST_SECONDS = 0.05
#: How long the reactor thread blocks to wait for a small disk write in a worker thread. A fast disk finishes within this time,
#: and delivering the result through the event loop would take about as long.
BRIEF_WAIT_SECONDS = 0.0005


class BackgroundThread(Thread):
    """A thread in which `throttled` inserts pauses. In any other thread, such as the reactor thread, it never pauses."""


def other_threads_seconds() -> float:
    """Return the CPU time that the other threads of this process have used."""
    return time.process_time() - time.thread_time()


def throttled[T](
    items: Iterable[T],
    seconds: Callable[[], float] = time.perf_counter,
    own_seconds: Callable[[], float] = time.thread_time,
    others_seconds: Callable[[], float] = other_threads_seconds,
    rest: Callable[[float], object] = time.sleep,
) -> Iterator[T]:
    """Yield `items` unchanged, with pauses that let the reactor thread run. Pause only if the consumer is a BackgroundThread.

    Only the thread that holds the GIL runs Python code. If a thread computes without pausing, the reactor thread waits up to 5 ms
    for the GIL after each system call, which slows a node down by a factor of ten or more. So background work runs in short
    bursts, with a short pause after each. If another thread has used CPU time in the meantime, a longer rest follows. On an idle
    node, the work runs at almost full speed.

    Time spent waiting counts as rest, whether for the GIL, for the disk, or for a client that downloads a backup. After a long
    wait, the next rests are shorter, so that the background work still gets its share of the CPU.

    `own_seconds()` and `others_seconds()` return the CPU time of this thread and of all others. `rest(seconds)` releases the GIL
    for that long.
    """
    if not isinstance(current_thread(), BackgroundThread):
        yield from items
        return
    began, own_began, others_began = seconds(), own_seconds(), others_seconds()
    rest_until = began
    for item in items:
        yield item
        ended = seconds()
        if ended - began < BACKGROUND_BURST_SECONDS:
            continue
        burst_seconds = own_seconds() - own_began
        # Pause just long enough for a thread that is waiting for the GIL to wake up and take it.
        rest(BACKGROUND_PAUSE_SECONDS)
        if others_seconds() - others_began >= BACKGROUND_OTHERS_SECONDS:
            rest_until += burst_seconds + min(burst_seconds * BACKGROUND_REST_RATIO, BACKGROUND_REST_SECONDS)
            rest_until = max(rest_until, ended)
            if (rest_seconds := rest_until - seconds()) > 0:
                rest(rest_seconds)
        else:
            rest_until = seconds()
        began, own_began, others_began = seconds(), own_seconds(), others_seconds()


class WorkerThread:
    """Runs functions in a dedicated thread, in order, and returns their results as Deferreds.

    Unlike the threads of Twisted's ThreadPool, this thread is never joined, so that a hanging disk cannot keep the process from
    exiting.
    """

    def __init__(
        self,
        reactor: Any,
        name: str,
        patience_seconds: float = BRIEF_WAIT_SECONDS,
        seconds: Callable[[], float] = time.monotonic,
    ) -> None:
        """`patience_seconds` is the longest time that `call_briefly` blocks. `seconds` is the clock that times the calls."""
        self._reactor = reactor
        self._name = name
        self._patience_seconds = patience_seconds
        self._seconds = seconds
        self._thread: BackgroundThread | None = None
        self._calls: SimpleQueue[_Call | None] = SimpleQueue()
        self._is_stopped = False
        #: The duration of the last call. It starts as infinity, so that `call_briefly` does not wait for the first call.
        self._last_seconds = float("inf")

    def __call__(self, function: Callable[..., Any], /, *arguments: Any) -> Deferred[Any]:
        """Call a function in the thread. The Deferred fires with its result, or fails with its exception."""
        return self._submit(_Call(function, arguments), 0)

    def call_briefly(self, function: Callable[..., Any], /, *arguments: Any) -> Deferred[Any]:
        """Call a function in the thread, and block briefly for its result if the last call took less than `patience_seconds`.

        Blocking pays off because delivering a result through the event loop takes as long as a small write to a fast disk. If the
        result arrives in time, the returned Deferred has already fired. Otherwise it fires later: the reactor thread never blocks
        for more than `patience_seconds`, however slow the disk is.
        """
        is_fast = self._last_seconds < self._patience_seconds
        return self._submit(_Call(function, arguments), self._patience_seconds if is_fast else 0)

    def stop(self) -> None:
        """Accept no more calls. Calls that are already queued still run, unless the process exits first."""
        if not self._is_stopped:
            self._is_stopped = True
            self._calls.put(None)

    def _submit(self, call: _Call, wait_seconds: float) -> Deferred[Any]:
        if self._is_stopped:
            return fail(RuntimeError(f"the thread {self._name!r} was stopped"))
        if self._thread is None:
            self._thread = BackgroundThread(target=self._work, name=self._name, daemon=True)
            self._thread.start()
        call.is_awaited = wait_seconds > 0
        self._calls.put(call)
        if wait_seconds:
            call.wait(wait_seconds)
        return call.deferred

    def _work(self) -> None:
        while (call := self._calls.get()) is not None:
            began_seconds = self._seconds()
            call.run()
            self._last_seconds = self._seconds() - began_seconds
            call.ended.release()
            if not call.is_awaited:
                self._reactor.callFromThread(call.fire)


class _Call:
    """A call that is queued for the worker thread, and the Deferred for its result.

    The result reaches the reactor thread in one of two ways: the reactor thread blocks on the lock `ended`, or the worker thread
    schedules `fire` with `callFromThread`. If the call ends just as the wait times out, both can happen, and the second `fire`
    has no effect.

    This class uses a single lock, which is much cheaper than the Condition inside a `concurrent.futures.Future`.
    """

    __slots__ = ("_arguments", "_error", "_function", "_result", "deferred", "ended", "is_awaited")

    def __init__(self, function: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        self._function = function
        self._arguments = arguments
        self._result: Any = None
        self._error: BaseException | None = None
        self.deferred: Deferred[Any] = Deferred()
        #: Locked until the call has ended.
        self.ended = Lock()
        self.ended.acquire()
        #: Whether the reactor thread is blocking on `ended`. If not, the worker thread delivers the result with `callFromThread`.
        self.is_awaited = False

    def run(self) -> None:
        """Make the call, in the worker thread."""
        try:
            self._result = self._function(*self._arguments)
        except BaseException as error:
            self._error = error

    def wait(self, seconds: float) -> None:
        """Block the reactor thread for up to `seconds`, and fire the Deferred if the call ends in that time.

        After a timeout, the worker thread delivers the result with `callFromThread` instead.
        """
        if not self.ended.acquire(timeout=seconds):
            self.is_awaited = False
            # Check once more. The call may have ended just before `is_awaited` was cleared, and then the worker thread does not
            # deliver the result.
            if not self.ended.acquire(blocking=False):
                return
        self.fire()

    def fire(self) -> None:
        """Fire the Deferred, in the reactor thread."""
        if self.deferred.called:
            return
        error, self._error = self._error, None
        if error is None:
            self.deferred.callback(self._result)
        else:
            self.deferred.errback(Failure(error))
