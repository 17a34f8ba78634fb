"""Seeded simulation runs: no invariant is ever broken, and every cluster recovers. See `raft_worlds.py`."""

from collections import Counter
from functools import cache

import pytest

from tests.raft.raft_worlds import World

pytestmark = pytest.mark.long

WORLDS_COUNT = 200
CHUNK_COUNT = 10
#: What must happen somewhere in these worlds, or they show less than they should.
RARE = (
    "committed before the own disk had it",
    "configuration rolled back",
    "disk stalled",
    "install drops the log",
    "install keeps the suffix",
    "leaders",
    "read confirmed",
    "read failed",
    "truncation",
    "truncation while saving",
    "wiped",
)


@cache
def played(seed: int) -> tuple[str, Counter[str]]:
    """Run the simulation for a seed once. Return the hash of its trace, and the counts of its coverage points."""
    world = World(seed)
    return world.run(), world.marks


@pytest.mark.scenario("E1", "E2", "E4", "E6", "E22", "L1", "L4", "L6", "L7", "L8", "L9", "L19", "L21", "L22", "D15", "D19")
@pytest.mark.scenario("R1", "R2", "R3", "R5", "R6", "M1", "M2", "M3", "M4", "M10", "M17", "S4", "S7", "S8", "S9", "S13", "S16")
@pytest.mark.scenario("T1", "T2", "T5", "N1", "N4", "N11", "N12")
@pytest.mark.parametrize("first", range(0, WORLDS_COUNT, CHUNK_COUNT))
def test_no_world_breaks_a_rule(first: int) -> None:
    """Raft is safe during all faults, and makes progress after them.

    The faults are lost, duplicated and delayed messages, partitions, crashes, stalls, lost disks and membership changes.
    """
    for seed in range(first, first + CHUNK_COUNT):
        played(seed)


def test_same_seed_same_story() -> None:
    """A run depends only on its seed, so the seed is enough to reproduce a failure."""
    for seed in range(0, WORLDS_COUNT, 40):
        assert played(seed)[0] == World(seed).run(), seed


def test_worlds_reach_the_rare_cases() -> None:
    """The runs only test the cases that occur in them, so each rare case must occur at least once."""
    marks: Counter[str] = Counter()
    for seed in range(WORLDS_COUNT):
        marks += played(seed)[1]
        if all(marks[mark] for mark in RARE):
            break
    assert [] == [mark for mark in RARE if not marks[mark]], marks
