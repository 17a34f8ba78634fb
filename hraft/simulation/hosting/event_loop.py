"""An asyncio event loop that runs on simulated time. Each of its callbacks is scheduled as an event of the simulator."""

import asyncio
import sys
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextvars import Context, copy_context
from typing import Any
from weakref import WeakKeyDictionary

from hraft.simulation.machine.process import DelayedCall, VirtualClock

#: Each callback runs this much later than requested, as on a real event loop. Without the delay, code that polls until a deadline
#: could spin forever, because the simulated time would not advance.
_LATENCY_SECONDS = 1e-6
#: `abandon` cancels a task at most this many times. If the task is still running then, it is dropped.
_CANCELLATIONS_COUNT = 100


class _Callback(asyncio.TimerHandle):
    """A scheduled callback of the loop."""

    def __init__(
        self, when: float, function: Callable[..., object], arguments: tuple[Any, ...], loop: EventLoop, context: Context | None
    ) -> None:
        self.function, self.arguments, self.loop = function, arguments, loop
        self.context = copy_context() if context is None else context
        super().__init__(when, function, arguments, loop, self.context)

    def cancel(self) -> None:
        asyncio.Handle.cancel(self)
        self.loop.unschedule(self)


class EventLoop(asyncio.BaseEventLoop):
    """The event loop of one simulated program. Call `close` when the program has ended.

    This loop is never run directly. Its callbacks are scheduled on `clock`, and run when the simulator advances that clock.

    `report` is called with each exception that is raised by a callback, or by a task that was started with `spawn`.
    """

    def __init__(self, clock: VirtualClock, report: Callable[[BaseException], object]) -> None:
        self._is_in_callback = False
        super().__init__()
        self.set_debug(False)
        #: The tasks that are not done, oldest first.
        self.tasks: dict[asyncio.Task[Any], None] = {}
        self.is_frozen = False
        self._clock = clock
        self._report = report
        self._callbacks: dict[int, tuple[_Callback, DelayedCall]] = {}
        self._backlog: list[_Callback] = []
        self._generators: WeakKeyDictionary[AsyncGenerator[Any, Any], None] = WeakKeyDictionary()

    # --- what asyncio calls ----------------------------------------------------------------------

    def time(self) -> float:
        return self._clock.now

    def is_running(self) -> bool:
        return self._is_in_callback

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> asyncio.Handle:  # type: ignore[override]
        return self.call_at(self._clock.now, callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        handle = _Callback(when, callback, args, self, context)
        if not self.is_closed():
            self._schedule(handle)
        return handle

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        task = super().create_task(coro, **options)
        self.tasks[task] = None
        task.add_done_callback(self._task_ended)
        return task

    def close(self) -> None:
        """End all tasks at once, and close the loop.

        Unfinished tasks would otherwise be ended by the garbage collector, in the middle of a later simulation run.
        """
        self.abandon()
        super().close()

    # --- what the simulator calls ----------------------------------------------------------------

    def spawn[T](self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start a background task. If the task raises an exception, pass the exception to the loop's `report` callback."""
        task = self.create_task(coroutine)
        task.add_done_callback(self._report_failure)
        return task

    def freeze(self) -> None:
        """Pause the program until `thaw` is called, as SIGSTOP does. Simulated time continues to advance."""
        self.is_frozen = True

    def thaw(self) -> None:
        """Resume the program after `freeze`. The callbacks that became due in the meantime run first, in order."""
        self.is_frozen = False
        backlog, self._backlog = self._backlog, []
        for handle in backlog:
            if id(handle) in self._callbacks:
                self._callbacks[id(handle)] = handle, self._clock.callLater(0, self._call, handle)

    def close_generators(self) -> None:
        """Close each unfinished asynchronous generator, in a new task for each generator."""
        generators = list(self._generators)
        self._generators.clear()
        for generator in generators:
            self._close_generator(generator)

    def abandon(self) -> None:
        """End all tasks and drop all timers, without running the simulator or advancing its clock.

        A task that waits for something while it handles its cancellation is cancelled again.
        """
        self.thaw()
        for _ in range(_CANCELLATIONS_COUNT):
            if not self.tasks:
                self.close_generators()
            if not self.tasks:
                break
            for task in list(self.tasks):
                task.cancel()
            for handle, _ in list(self._callbacks.values()):
                if handle.when() <= self._clock.now and not handle.cancelled():
                    self._call(handle)
        self.tasks.clear()
        for handle, _ in list(self._callbacks.values()):
            handle.cancel()

    def unschedule(self, handle: _Callback) -> None:
        """Remove a callback from the simulator's event queue."""
        scheduled = self._callbacks.pop(id(handle), None)
        if scheduled is not None and scheduled[1].active():
            scheduled[1].cancel()

    # --- events ----------------------------------------------------------------------------------

    def _schedule(self, handle: _Callback) -> None:
        delay_seconds = max(0.0, handle.when() - self._clock.now) + _LATENCY_SECONDS
        self._callbacks[id(handle)] = handle, self._clock.callLater(delay_seconds, self._call, handle)

    def _call(self, handle: _Callback) -> None:
        if self.is_frozen:
            self._backlog.append(handle)
            return
        self.unschedule(handle)
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(self._generators.setdefault, self._close_generator)
        asyncio._set_running_loop(self)
        self._is_in_callback = True
        try:
            handle.context.run(handle.function, *handle.arguments)
        except Exception as error:
            self._report(error)
        finally:
            self._is_in_callback = False
            asyncio._set_running_loop(None)
            sys.set_asyncgen_hooks(*hooks)

    def _close_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        if not self.is_closed():
            self.spawn(generator.aclose())

    def _task_ended(self, task: asyncio.Task[Any]) -> None:
        self.tasks.pop(task, None)

    def _report_failure(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._report(error)
