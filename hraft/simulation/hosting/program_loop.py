"""The event loop of `Cluster.run`.

It runs users' programs, which were not written for the simulator. So it detects and rejects operations that cannot be simulated,
such as real I/O and threads.
"""

import asyncio
import gc
import os
import sys
import threading
import traceback
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import contextmanager
from functools import cache
from itertools import groupby
from typing import Any, NoReturn

from hraft.simulation.hosting.event_loop import EventLoop
from hraft.simulation.machine.trace import Violation
from hraft.simulation.machine.world import World

#: The Python audit events (see `sys.addaudithook`) that reveal network access or subprocesses that bypass the event loop.
_REAL_EVENTS = frozenset(
    {
        *("socket.connect", "socket.sendto", "socket.getaddrinfo", "socket.gethostbyname"),
        *("subprocess.Popen", "os.system", "os.posix_spawn", "os.fork"),
    }
)
_HRAFT_FOLDER = os.path.dirname(os.path.dirname(os.path.dirname(__file__)))
#: `_format` omits the frames from these folders in its tracebacks: asyncio and hraft itself.
_OWN_FOLDERS = (os.path.dirname(asyncio.__file__) + os.sep, _HRAFT_FOLDER + os.sep)
_SHOWN_TASKS_COUNT = 10
#: The files in which FastAPI and Starlette pass a function to a thread.
_THREAD_POOL_FILES = tuple(os.path.join(os.sep, name, "concurrency.py") for name in ("fastapi", "starlette"))


class _Task(asyncio.Task[Any]):
    """A task whose hash is its sequence number instead of its memory address.

    A set of tasks, such as the one in `TaskGroup`, then has the same iteration order in every run.
    """

    def __init__(self, coroutine: Coroutine[Any, Any, Any], number: int, **options: Any) -> None:
        self.number = number
        super().__init__(coroutine, **options)

    def __hash__(self) -> int:
        return self.number


def _refusal(name: str) -> Callable[..., Any]:
    def refuse(loop: ProgramLoop, *arguments: object, **options: object) -> NoReturn:
        loop.refuse(f"loop.{name}()")

    return refuse


class ProgramLoop(EventLoop):
    """An event loop that rejects real I/O and threads, and collects the exceptions that the program has not retrieved."""

    def __init__(self, world: World) -> None:
        #: The exceptions of callbacks and of the clients' own tasks, which the program cannot catch.
        self.errors: list[BaseException] = []
        super().__init__(world.clock, self.errors.append)
        #: The number of callbacks that were scheduled.
        self.steps_count = 0
        self._world = world
        self._tasks_count = 0
        self._failed_tasks: list[asyncio.Task[Any]] = []
        #: The unretrieved exceptions of futures that were garbage collected. None while no program is running.
        self._dropped_errors: list[BaseException] | None = None
        self.set_task_factory(self._new_task)
        _audit_real_events()

    def __del__(self) -> None:
        """Do nothing. The loop needs no cleanup, because `abandon` is called at the end of each program."""

    # --- one program -----------------------------------------------------------------------------

    @contextmanager
    def in_place_of_real_loop(self) -> Iterator[None]:
        """Suspend the caller's own event loop and current task, if any, while a program runs in the `with` block.

        The caller has them if it is an `async def` test, for example. A thread can have only one running loop and one current
        task.
        """
        outer_loop = _running_loop()
        outer_task = None if outer_loop is None else asyncio.current_task()
        if outer_loop is not None and outer_task is not None:
            asyncio._leave_task(outer_loop, outer_task)
        asyncio._set_running_loop(None)
        self.steps_count, self._dropped_errors = 0, []
        try:
            with _refusing_threads():
                yield
        finally:
            self._dropped_errors = None
            asyncio._set_running_loop(outer_loop)
            if outer_loop is not None and outer_task is not None:
                asyncio._enter_task(outer_loop, outer_task)

    def take_unseen_errors(self) -> list[BaseException]:
        """Return `self.errors` and the exceptions of tasks and futures that were never retrieved.

        Clear `self.errors` and the list of failed tasks.
        """
        has_failures = bool(self._failed_tasks)
        errors = [*self.errors, *filter(None, map(_unretrieved_error, self._failed_tasks))]
        self.errors.clear()
        self._failed_tasks.clear()
        if has_failures:
            # Force a garbage collection. The future that `gather` returns takes over the exception of a failed task, and reports
            # an unretrieved exception only in its destructor.
            gc.collect()
        return errors + (self._dropped_errors or [])

    def describe_tasks(self) -> str:
        """Return up to `_SHOWN_TASKS_COUNT` tracebacks that show where the program's unfinished tasks are waiting."""
        places = [place for task in self.tasks if (place := _format(_awaiting_frames(task.get_coro())))]
        return "".join(f"\nA task waits at:\n{place}" for place in places[:_SHOWN_TASKS_COUNT])

    def refuse(self, what: str) -> NoReturn:
        """Reject the operation `what`, which cannot be simulated, by raising `RuntimeError`.

        A violation is also reported, so that the run fails even if the program catches the error.
        """
        way_out = "use cluster.client() for hraft, and replace everything else by a fake that waits with asyncio.sleep"
        frames = traceback.extract_stack()
        first = max((index for index, frame in enumerate(frames) if frame.filename.endswith("event_loop.py")), default=0)
        if any(frame.filename.endswith(_THREAD_POOL_FILES) for frame in frames[first:]):
            way_out = (
                "FastAPI and Starlette run each plain `def` dependency, route or background task in a thread, "
                "and each class or lambda, too; write it with `async def`, also in dependency_overrides"
            )
        place = _format(frames[first:])
        self._world.report(Violation("real I/O and threads cannot be simulated", f"{what} was called: {way_out}\n{place}"))
        raise RuntimeError(f"{what} cannot be simulated: {way_out}")

    # --- what asyncio calls ----------------------------------------------------------------------

    def call_at(self, *arguments: Any, **options: Any) -> asyncio.TimerHandle:  # type: ignore[override]
        self.steps_count += 1
        return super().call_at(*arguments, **options)

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if error is None or self._dropped_errors is None:
            super().default_exception_handler(context)
        elif not isinstance(error, asyncio.CancelledError):
            self._dropped_errors.append(error)

    def _new_task(self, loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        self._tasks_count += 1
        return _Task(coroutine, self._tasks_count, loop=loop, **options)

    def _task_ended(self, task: asyncio.Task[Any]) -> None:
        super()._task_ended(task)
        if task._log_traceback:
            self._failed_tasks.append(task)


for _name in (
    *("run_in_executor", "call_soon_threadsafe", "add_signal_handler", "subprocess_exec", "subprocess_shell"),
    *("getaddrinfo", "getnameinfo", "add_reader", "add_writer", "connect_read_pipe", "connect_write_pipe"),
    *("create_connection", "create_server", "create_unix_connection", "create_unix_server", "create_datagram_endpoint"),
    *("connect_accepted_socket", *(name for name in dir(asyncio.AbstractEventLoop) if name.startswith("sock_"))),
):
    setattr(ProgramLoop, _name, _refusal(_name))


@cache
def _audit_real_events() -> None:
    """Install an audit hook that rejects real network access and subprocesses in the callbacks of a `ProgramLoop`.

    The hook is installed only once, because Python cannot remove it. Outside these callbacks, it does nothing.
    """

    def audit(event: str, arguments: tuple[Any, ...]) -> None:
        if event in _REAL_EVENTS and isinstance(loop := _running_loop(), ProgramLoop):
            loop.refuse(f"{event}()")

    sys.addaudithook(audit)


@contextmanager
def _refusing_threads() -> Iterator[None]:
    """Patch `Thread.start` during the `with` block, so that a simulated program cannot start threads.

    An audit hook cannot do this, because starting a thread raises no audit event in some Python versions.
    """
    start = threading.Thread.start

    def checked_start(thread: threading.Thread) -> None:
        if isinstance(loop := _running_loop(), ProgramLoop):
            loop.refuse("Thread.start()")
        start(thread)

    threading.Thread.start = checked_start  # type: ignore[method-assign, assignment]
    try:
        yield
    finally:
        threading.Thread.start = start  # type: ignore[method-assign]


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _unretrieved_error(task: asyncio.Task[Any]) -> BaseException | None:
    return task.exception() if task._log_traceback else None


def _awaiting_frames(coroutine: Any) -> Iterator[traceback.FrameSummary]:
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield traceback.FrameSummary(frame.f_code.co_filename, frame.f_lineno, frame.f_code.co_name)
        coroutine = coroutine.cr_await


def _format(frames: Iterable[traceback.FrameSummary]) -> str:
    """Format a traceback. Keep all of the program's frames, but shorten each long run of library frames to its two ends."""
    lines: list[str] = []
    for is_library, group in groupby((each for each in frames if not each.filename.startswith(_OWN_FOLDERS)), _is_in_library):
        passage = traceback.format_list(list(group))
        if is_library and len(passage) > 3:
            passage[1:-1] = [f"  ... {len(passage) - 2} more library frames\n"]
        lines += passage
    return "".join(lines).rstrip()


def _is_in_library(frame: traceback.FrameSummary) -> bool:
    return not {"site-packages", "dist-packages"}.isdisjoint(frame.filename.split(os.sep))
