"""The worker thread returns results in order, and never keeps a process from ending."""

import subprocess
import sys
import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.trial.unittest import SynchronousTestCase

from hraft.server.process.worker import WorkerThread, _Call


class PatientReactor:
    """A fake reactor that queues calls from threads until the test runs them with `take`."""

    def __init__(self) -> None:
        self.calls: SimpleQueue[tuple[Callable[..., Any], tuple[Any, ...]]] = SimpleQueue()

    def callFromThread(self, function: Callable[..., Any], *arguments: Any) -> None:
        self.calls.put((function, arguments))

    def take(self) -> None:
        """In the test: carry the next call out, when it is there."""
        function, arguments = self.calls.get(timeout=50)
        function(*arguments)


class OneThreadTests(SynchronousTestCase):
    """Blocking calls run in the worker thread."""

    def setUp(self) -> None:
        """A thread that is stopped at the end."""
        self.reactor = PatientReactor()
        self.thread = WorkerThread(self.reactor, "writer")
        self.addCleanup(self.thread.stop)

    def test_answers_come_in_order_from_one_other_thread(self) -> None:
        """Saves depend on it."""
        answers = [self.thread(lambda number: (number, threading.current_thread().name), number) for number in range(5)]
        for number, answer in enumerate(answers):
            self.assertNoResult(answer)
            self.reactor.take()
            self.assertEqual((number, "writer"), self.successResultOf(answer))

    def test_errors_are_returned(self) -> None:
        """And the thread goes on."""
        failed, worked = self.thread(int, "x"), self.thread(int, "7")
        self.reactor.take()
        self.failureResultOf(failed, ValueError)
        self.reactor.take()
        self.assertEqual(7, self.successResultOf(worked))

    def test_stopped(self) -> None:
        """What was given before is still done; what comes later fails instead of waiting for ever."""
        before = self.thread(int, "7")
        self.thread.stop()
        self.thread.stop()
        self.failureResultOf(self.thread(int, "8"), RuntimeError)
        self.reactor.take()
        self.assertEqual(7, self.successResultOf(before))

    def test_o13_a_hanging_disk_does_not_keep_the_process(self) -> None:
        """A thread that never comes back is left behind when the process ends."""
        script = (
            "import threading; from hraft.server.process.worker import WorkerThread; "
            "thread = WorkerThread(None, 'writer'); thread(threading.Event().wait); thread.stop()"
        )
        done = subprocess.run([sys.executable, "-c", script], timeout=120, capture_output=True)
        self.assertEqual((0, b""), (done.returncode, done.stderr))


class ShortWaitTests(SynchronousTestCase):
    """The reactor thread waits a moment for a result."""

    def thread(self, patience_seconds: float, job_seconds: float) -> WorkerThread:
        """Return a worker that has already measured a job. By its fake clock, each job takes `job_seconds`."""
        clock = [0.0]

        def seconds() -> float:
            clock[0] += job_seconds
            return clock[0]

        self.reactor = PatientReactor()
        thread = WorkerThread(self.reactor, "writer", patience_seconds, seconds)
        self.addCleanup(thread.stop)
        first, second = thread.call_briefly(int, "1"), thread(int, "2")
        self.assertNoResult(first)  # Nobody knows yet how fast it is.
        self.reactor.take()
        self.reactor.take()  # The first job's time was noted before the second was begun.
        self.assertEqual([1, 2], [self.successResultOf(first), self.successResultOf(second)])
        return thread

    def test_result_in_time_is_returned_at_once(self) -> None:
        """Its answer is there on return, and does not come a second time."""
        thread = self.thread(60.0, 0.1)
        answer = thread.call_briefly(lambda: threading.current_thread().name)
        self.assertEqual("writer", self.successResultOf(answer))
        self.assertTrue(self.reactor.calls.empty())

    def test_error_in_time_is_returned_at_once(self) -> None:
        """A disk that failed is known at once, too."""
        self.failureResultOf(self.thread(60.0, 0.1).call_briefly(int, "x"), ValueError)

    @pytest.mark.scenario("X2")
    def test_late_result_arrives_through_the_reactor(self) -> None:
        """A disk that hangs does not hold the reactor up: the answer comes through it, later, and once."""
        thread, resumed = self.thread(0.001, 0.0), threading.Event()
        answer = thread.call_briefly(resumed.wait)
        self.assertNoResult(answer)
        resumed.set()
        self.reactor.take()
        self.assertTrue(self.successResultOf(answer))
        self.assertTrue(self.reactor.calls.empty())

    def test_result_at_the_end_of_the_wait_is_used_once(self) -> None:
        """Its result is neither lost nor used twice, whether or not the thread has seen that nothing waits any more."""
        call, ended = _Call(int, ("7",)), iter((False, True))
        call.ended = Mock(acquire=lambda **_: next(ended))
        call.run()
        call.wait(0.001)
        self.assertEqual(7, self.successResultOf(call.deferred))
        call.fire()

    @pytest.mark.scenario("X2")
    def test_reactor_does_not_wait_for_a_slow_disk(self) -> None:
        """Each save would block all other requests."""
        thread, resumed = self.thread(60.0, 61.0), threading.Event()
        answer = thread.call_briefly(resumed.wait, 10.0)
        resumed.set()
        self.reactor.take()
        self.assertTrue(self.successResultOf(answer), "it was waited for")

    def test_stopped(self) -> None:
        """Nothing is waited for that will never be done."""
        thread = self.thread(60.0, 0.0)
        thread.stop()
        self.failureResultOf(thread.call_briefly(int, "7"), RuntimeError)
