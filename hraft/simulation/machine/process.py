"""Virtual time: the clock of a simulation run, and the simulated processes and disk threads that it drives."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from heapq import heappop, heappush
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure
from zope.interface import implementer

#: A timer of a `Process` with a positive delay fires this much later than requested, as in a real reactor. If timers fired
#: exactly on time, floating-point rounding could make a LoopingCall fire twice for one interval.
_TIMER_LATENCY_SECONDS = 1e-6


@implementer(IDelayedCall)
@dataclass(slots=True, eq=False)
class DelayedCall:
    """One scheduled call. `owner` is the simulated process that runs the call, or None if the simulator itself runs it."""

    clock: VirtualClock
    time: float
    owner: Process | None
    function: Callable[..., Any]
    arguments: tuple[Any, ...]
    keywords: dict[str, Any]
    is_over: bool = False
    is_cancelled: bool = False

    def getTime(self) -> float:
        return self.time

    def cancel(self) -> None:
        if self.is_over:
            raise AlreadyCancelled if self.is_cancelled else AlreadyCalled
        self.is_over = self.is_cancelled = True

    def active(self) -> bool:
        return not self.is_over

    def delay(self, secondsLater: float) -> None:
        self.time += secondsLater
        self.clock.reschedule(self)

    def reset(self, secondsFromNow: float) -> None:
        self.time = self.clock.now + secondsFromNow
        self.clock.reschedule(self)


@implementer(IReactorTime)
class VirtualClock:
    """The simulated time, and the queue of all scheduled calls.

    Calls that are due at the same time run in the order in which they were scheduled. The queue is a heap.
    `twisted.internet.task.Clock` is not used, because it sorts all calls whenever one is added.
    """

    def __init__(self) -> None:
        self.now = 0.0
        #: The processes that have run code during the current event. `World` checks their nodes when the event is over.
        self.active: list[Process] = []
        self._number = 0
        self._heap: list[tuple[float, int, DelayedCall]] = []

    def seconds(self) -> float:
        return self.now

    def callLater(self, delay: float, callable: Callable[..., Any], *args: Any, **kwargs: Any) -> DelayedCall:  # noqa: A002
        return self.schedule(delay, None, callable, args, kwargs)

    def getDelayedCalls(self) -> list[IDelayedCall]:
        return [call for _, _, call in sorted(self._heap) if not call.is_over]

    def schedule(
        self,
        delay_seconds: float,
        owner: Process | None,
        function: Callable[..., Any],
        arguments: tuple[Any, ...] = (),
        keywords: dict[str, Any] = {},  # noqa: B006 - never changed
    ) -> DelayedCall:
        """Schedule a call in the simulated process `owner`, or outside of any process if `owner` is None."""
        call = DelayedCall(self, self.now + delay_seconds, owner, function, arguments, keywords)
        self._number += 1
        heappush(self._heap, (call.time, self._number, call))
        return call

    def reschedule(self, call: DelayedCall) -> None:
        """Put a pending call back into the queue. It runs at its scheduled time, or immediately if that time has passed."""
        self._number += 1
        heappush(self._heap, (max(call.time, self.now), self._number, call))

    def next_call(self, until: float) -> DelayedCall | None:
        """Advance the clock to the next call that can run, and return that call without running it.

        If no call is due by the time `until`, advance the clock to `until` and return None.
        """
        heap = self._heap
        while heap and heap[0][0] <= until:
            time, _, call = heappop(heap)
            if call.is_over or time < call.time:
                continue
            owner = call.owner
            if owner is not None:
                if owner.is_dead:
                    continue
                if owner.is_paused:
                    owner.backlog.append(call)
                    continue
                if owner.busy_until > time:
                    self._number += 1
                    heappush(heap, (owner.busy_until, self._number, call))
                    continue
            self.now = time
            call.is_over = True
            return call
        self.now = max(self.now, until)
        return None


@implementer(IReactorTime)
class Process:
    """A node's simulated process, from its start to its crash.

    The process has its own clock, which advances by `rate` seconds per simulated second. This simulates clock drift.
    """

    def __init__(self, clock: VirtualClock, node_id: str, rate: float = 1.0) -> None:
        self.node_id = node_id
        self.rate = rate
        self.is_dead = False
        self.is_paused = False
        #: The time at which the process finishes its current event loop iteration. Calls that become due earlier are delayed
        #: until then, and keep their order.
        self.busy_until = 0.0
        #: Calls that became due while the process was paused.
        self.backlog: list[DelayedCall] = []
        self._clock = clock

    def seconds(self) -> float:
        return self._clock.now * self.rate

    def callLater(self, delay: float, callable: Callable[..., Any], *args: Any, **kwargs: Any) -> DelayedCall:  # noqa: A002
        delay_seconds = delay / self.rate + _TIMER_LATENCY_SECONDS if delay > 0 else 0.0
        return self._clock.schedule(delay_seconds, self, callable, args, kwargs)

    def getDelayedCalls(self) -> list[IDelayedCall]:
        return [call for call in self._clock.getDelayedCalls() if isinstance(call, DelayedCall) and call.owner is self]

    @property
    def is_unresponsive(self) -> bool:
        """Whether the process is paused or busy. Messages that arrive in this state are handled later."""
        return self.is_paused or self.busy_until > self._clock.now

    def work(self, seconds: float) -> None:
        """Keep the process busy for `seconds`, as if the current event took that long."""
        self.busy_until = self._clock.now + seconds

    def mark_active(self) -> None:
        """Mark this process as active in the current event, so that `World` checks its node when the event is over.

        Call this when the node's code runs in an event that belongs to another process, or to no process.
        """
        self._clock.active.append(self)

    def pause(self) -> None:
        """Suspend the process, as SIGSTOP does. Simulated time keeps advancing."""
        self.is_paused = True

    def resume(self) -> None:
        """Resume the process. It first runs the calls that became due during the pause, in their original order."""
        self.is_paused = False
        backlog, self.backlog = self.backlog, []
        for call in backlog:
            self._clock.reschedule(call)

    def kill(self) -> None:
        """Kill the process. None of its scheduled calls will run."""
        self.is_dead = True
        self.backlog.clear()


class Job(NamedTuple):
    """A function that a `DiskThread` has to call."""

    function: Callable[..., Any]
    arguments: tuple[Any, ...]
    result: Deferred[Any]


class DiskThread:
    """A simulated worker thread for disk I/O, which runs its jobs one at a time.

    A job changes the disk at one instant, and the process receives the result slightly later. A crash can happen between these
    two instants, or in the middle of the job.
    """

    def __init__(
        self,
        clock: VirtualClock,
        process: Process,
        latency: Callable[[], float],
        is_immediate: Callable[[], bool] = lambda: False,
        job_seconds: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._clock = clock
        self._process = process
        #: Returns a random disk latency. Each queued job is delayed by one such latency, and its result by a tenth of another.
        self._latency = latency
        #: Decides at random whether `call_briefly` completes synchronously.
        self._is_immediate = is_immediate
        #: Returns a random computing time for a job, which is added to the disk latency.
        self._job_seconds = job_seconds
        self._jobs: deque[Job] = deque()
        self._next: DelayedCall | None = None
        self._is_stalled = False
        #: Jobs that have finished, but whose result has not been delivered to the process yet.
        self.unreported: list[Job] = []

    def __call__(self, function: Callable[..., Any], /, *arguments: Any) -> Deferred[Any]:
        """Call a function in this thread. The Deferred fires with its result, or fails with what it raised."""
        result: Deferred[Any] = Deferred()
        if not self._process.is_dead:
            self._jobs.append(Job(function, arguments, result))
            self._start_next()
        return result

    def call_briefly(self, function: Callable[..., Any], /, *arguments: Any) -> Deferred[Any]:
        """Call a function in this thread, and simulate a process that blocks briefly for the result.

        Unlike with `__call__`, the returned Deferred may have fired already.
        """
        if self._process.is_dead or self._jobs or self._is_stalled or not self._is_immediate():
            return self(function, *arguments)
        try:
            return succeed(function(*arguments))
        except Exception:
            return fail()

    @property
    def current_job(self) -> Job | None:
        """The job in progress, or None if the thread is idle. A crash may leave this job partly done."""
        return self._jobs[0] if self._jobs else None

    def stall(self) -> None:
        """Simulate a hanging disk: run no jobs until `resume` is called."""
        self._is_stalled = True
        if self._next is not None:
            self._next.cancel()
            self._next = None

    def resume(self) -> None:
        self._is_stalled = False
        self._start_next()

    def _start_next(self) -> None:
        if self._next is None and self._jobs and not self._is_stalled:
            self._next = self._clock.schedule(self._latency() + self._job_seconds(), None, self._run)

    def _run(self) -> None:
        self._next = None
        job = self._jobs[0]
        outcome: Any
        try:
            outcome = job.function(*job.arguments)
        except Exception:
            outcome = Failure()
        self._jobs.popleft()
        self.unreported.append(job)
        self._process.callLater(self._latency() / 10, self._report, job, outcome)
        self._start_next()

    def _report(self, job: Job, outcome: Any) -> None:
        self.unreported.remove(job)
        job.result.callback(outcome)
