"""A node with many clients collects only young objects, unless its memory grows."""

import gc
import sys
from collections.abc import Iterator

import pytest
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from hraft.server.process import garbage
from hraft.server.process.garbage import CLIENT_BLOCKS_COUNT, FEW_CLIENTS_COUNT, MEMORY_INTERVAL_SECONDS, CollectionSchedule

START_BLOCKS_COUNT = 300_000
MANY_COUNT = 14_000
FULL = 2


class Process:
    """The clients and the memory of a node. A full collection takes 0.25 s, and frees `garbage_count` blocks."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.clients_count = self.keys_count = self.garbage_count = 0
        self.generations: list[int] = []
        self.schedule = CollectionSchedule(self.clock, lambda: self.clients_count)

    def blocks_count(self) -> int:
        return START_BLOCKS_COUNT + CLIENT_BLOCKS_COUNT * self.clients_count + self.keys_count + self.garbage_count

    def collect(self, generation: int = FULL) -> None:
        self.generations.append(generation)
        if generation == FULL:
            self.garbage_count = 0
            self.clock.rightNow += 0.25

    def run(self, **counts: int) -> None:
        vars(self).update(counts)
        self.clock.advance(MEMORY_INTERVAL_SECONDS)
        self.schedule.ticked()


@pytest.fixture
def process(monkeypatch: pytest.MonkeyPatch) -> Iterator[Process]:
    process = Process()
    with monkeypatch.context() as patches:
        patches.setattr(gc, "collect", process.collect)
        patches.setattr(sys, "getallocatedblocks", process.blocks_count)
        patches.setattr(garbage, "_HAS_GENERATIONS", True)
        process.schedule.start()
        yield process
    gc.enable()


def test_many_clients_get_only_young_collections(process: Process) -> None:
    process.run(clients_count=MANY_COUNT)
    assert not gc.isenabled()
    assert [0] == process.generations


def test_python_decides_again_when_the_clients_have_left(process: Process) -> None:
    process.run(clients_count=MANY_COUNT)
    process.run(clients_count=FEW_CLIENTS_COUNT)
    assert gc.isenabled()


def test_no_young_collections_without_generations(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patches:
        patches.setattr(garbage, "_HAS_GENERATIONS", False)
        process.run(clients_count=MANY_COUNT)
    assert [] == process.generations


def test_growing_garbage_is_collected_and_the_pause_is_logged(process: Process) -> None:
    process.run(clients_count=MANY_COUNT)
    with capturedLogs() as events:
        process.run(garbage_count=process.blocks_count() + 1)
    assert 0 == process.garbage_count
    [event] = events
    assert formatEvent(event).startswith("paused for 250 ms to collect garbage")


def test_growth_with_few_clients_is_not_logged(process: Process) -> None:
    with capturedLogs() as events:
        process.run(keys_count=10_000_000)
    assert [FULL] == process.generations
    assert [] == events


def test_clients_that_come_and_go_cause_no_full_collection(process: Process) -> None:
    """The memory of closed connections is freed in steps, so it can outlast them."""
    for _ in range(3):
        process.run(clients_count=MANY_COUNT, garbage_count=0)
        process.run(clients_count=FEW_CLIENTS_COUNT + 1, garbage_count=CLIENT_BLOCKS_COUNT * MANY_COUNT)
    assert FULL not in process.generations


def test_keys_that_come_and_go_cause_one_full_collection(process: Process) -> None:
    for _ in range(3):
        process.run(clients_count=MANY_COUNT, keys_count=10_000_000)
        process.run(keys_count=0)
    assert 1 == process.generations.count(FULL)


def test_the_collector_is_not_left_disabled_when_the_ticks_end(process: Process) -> None:
    """A node that was removed from its cluster has no ticks, but its process keeps running."""
    process.run(clients_count=MANY_COUNT)
    process.clock.advance(garbage.INTERVAL_SECONDS)
    assert [0, 0] == process.generations
    process.clients_count = 0
    process.clock.advance(garbage.INTERVAL_SECONDS)
    assert gc.isenabled()
    assert [] == process.clock.getDelayedCalls()


def test_ticks_start_no_further_timers_while_there_are_many_clients(process):
    for _ in range(3):
        process.run(clients_count=MANY_COUNT)
    assert 1 == len(process.clock.getDelayedCalls())
