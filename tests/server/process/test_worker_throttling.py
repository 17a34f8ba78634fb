"""Background work pauses for other threads that need the GIL. The tests set the clocks."""

from threading import Thread

import pytest

from hraft.server.process.worker import (
    BACKGROUND_BURST_SECONDS,
    BACKGROUND_PAUSE_SECONDS,
    BACKGROUND_REST_RATIO,
    BACKGROUND_REST_SECONDS,
    BackgroundThread,
    throttled,
)

#: The CPU time of each item.
ITEM_SECONDS = 0.00001
BURSTS_COUNT = 100


class Clocks:
    """The time, the CPU time of the background thread and of the others, and the rests that were taken."""

    def __init__(self, are_others_busy: bool, gil_seconds: float) -> None:
        self.seconds = self.own_seconds = self.others_seconds = 0.0
        self.rests: list[float] = []
        self._are_others_busy = are_others_busy
        self._gil_seconds = gil_seconds

    def throttled(self, items):
        return throttled(items, lambda: self.seconds, lambda: self.own_seconds, lambda: self.others_seconds, self.rest)

    def compute(self, seconds):
        self.seconds += seconds
        self.own_seconds += seconds

    def rest(self, seconds: float) -> None:
        seconds += self._gil_seconds
        self.rests.append(seconds)
        self.seconds += seconds
        if self._are_others_busy:
            self.others_seconds += seconds


def work(
    thread: type[Thread],
    are_others_busy: bool,
    item_seconds: float = ITEM_SECONDS,
    count: int | None = None,
    gil_seconds: float = 0.0,
) -> Clocks:
    """Consume items in a thread of this type, as many as fill BURSTS_COUNT bursts unless `count` is given.

    After each rest, the thread waits `gil_seconds` for the GIL.
    """
    clocks = Clocks(are_others_busy, gil_seconds)
    items = range(count or round(BURSTS_COUNT * BACKGROUND_BURST_SECONDS / item_seconds))
    found = []

    def consume() -> None:
        for item in clocks.throttled(items):
            clocks.compute(item_seconds)
            found.append(item)

    worker = thread(target=consume)
    worker.start()
    worker.join()
    assert found == list(items)
    return clocks


@pytest.mark.scenario("X2")
def test_busy_reactor_gets_most_of_the_interpreter() -> None:
    """Without rests, the reactor thread waits 5 ms for the GIL after each system call."""
    clocks = work(BackgroundThread, are_others_busy=True)
    assert sum(clocks.rests) >= 0.95 * BACKGROUND_REST_RATIO * BURSTS_COUNT * BACKGROUND_BURST_SECONDS
    assert max(clocks.rests) <= BACKGROUND_REST_RATIO * (BACKGROUND_BURST_SECONDS + ITEM_SECONDS)


def test_background_work_gets_its_share_of_the_interpreter() -> None:
    """Otherwise, under constant large writes, the log would grow faster than the snapshot is written."""
    clocks = work(BackgroundThread, are_others_busy=True, gil_seconds=0.002)
    assert sum(clocks.rests) <= 1.1 * BACKGROUND_REST_RATIO * BURSTS_COUNT * BACKGROUND_BURST_SECONDS


def test_single_request_does_not_compete_with_background_work() -> None:
    """Bursts without others do not save up time in which a later request would compete with the work."""
    clocks = Clocks(are_others_busy=False, gil_seconds=0.0)

    def consume() -> None:
        for number in clocks.throttled(range(100)):
            clocks.compute(BACKGROUND_BURST_SECONDS)
            if number % 4 == 0:
                clocks.others_seconds += BACKGROUND_BURST_SECONDS

    worker = BackgroundThread(target=consume)
    worker.start()
    worker.join()
    assert len([rest for rest in clocks.rests if rest > BACKGROUND_PAUSE_SECONDS]) == 25


def test_waiting_for_the_consumer_is_no_work() -> None:
    """A backup waits after each part until the reactor thread has sent it."""
    clocks = Clocks(are_others_busy=False, gil_seconds=0.0)

    def consume() -> None:
        for _ in clocks.throttled(range(10)):
            clocks.compute(BACKGROUND_BURST_SECONDS)
            clocks.others_seconds += BACKGROUND_BURST_SECONDS
            clocks.seconds += 2 * BACKGROUND_REST_RATIO * BACKGROUND_BURST_SECONDS

    worker = BackgroundThread(target=consume)
    worker.start()
    worker.join()
    assert clocks.rests == [BACKGROUND_PAUSE_SECONDS] * 10


def test_background_work_does_not_pause_while_the_reactor_is_idle() -> None:
    """Long rests would make an idle node several times slower at loading a large snapshot."""
    clocks = work(BackgroundThread, are_others_busy=False)
    assert set(clocks.rests) == {BACKGROUND_PAUSE_SECONDS}
    assert sum(clocks.rests) <= 0.11 * BURSTS_COUNT * BACKGROUND_BURST_SECONDS


def test_the_time_is_checked_after_each_item() -> None:
    """One line of a snapshot may hold a value of 1 MiB, which takes as long as thousands of small ones."""
    clocks = work(BackgroundThread, are_others_busy=True, item_seconds=2 * BACKGROUND_BURST_SECONDS, count=10)
    assert clocks.rests.count(BACKGROUND_PAUSE_SECONDS) == 10


def test_pause_after_a_long_item_is_limited() -> None:
    """Backups use the same thread. A pause in proportion to a 10 s backup would delay the restore of a snapshot by 30 s."""
    clocks = work(BackgroundThread, are_others_busy=True, item_seconds=10.0, count=1)
    assert sum(clocks.rests) == pytest.approx(BACKGROUND_REST_SECONDS)


def test_short_work_does_not_pause() -> None:
    """The state of a small cluster is written at once."""
    assert work(BackgroundThread, are_others_busy=True, count=20).rests == []


def test_other_threads_do_not_pause() -> None:
    """At startup the snapshot is read in the thread that will run the reactor, and a command has only one thread."""
    assert work(Thread, are_others_busy=True).rests == []
