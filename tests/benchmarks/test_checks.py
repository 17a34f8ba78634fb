"""The checks of the endurance run find what they claim to find, and accept what is allowed."""

import math

import pytest

from benchmarks.endurance.checks import Holder, Locks, Violation, Watchdog, Writes, check_growth, check_hashes
from benchmarks.endurance.driver import Failed, Record
from benchmarks.endurance.nodes import state_of


@pytest.fixture
def writes() -> Writes:
    """Two acknowledged writes of one key."""
    made = Writes()
    made.acknowledged("a", b"old", 3)
    made.acknowledged("a", b"new", 5)
    return made


@pytest.mark.parametrize("found", [None, Record("a", b"old", 3, 1), Record("a", b"other", 5, 2)])
def test_a_missing_write(writes: Writes, found: Record | None) -> None:
    """The key is gone, is older, or has another value."""
    with pytest.raises(Violation, match="missing write"):
        writes.check_read("a", found)
    with pytest.raises(Violation, match="missing write"):
        writes.check_all({} if found is None else {"a": found})


@pytest.mark.parametrize(("key", "revision"), [("a", 4), ("b", 5)])
def test_a_revision_that_is_used_again(writes: Writes, key: str, revision: int) -> None:
    """A cluster that has lost writes counts from an earlier revision."""
    with pytest.raises(Violation, match="missing write"):
        writes.acknowledged(key, b"", revision)


def test_a_cancelled_write_may_be_executed_later(writes: Writes) -> None:
    """Its record and its event are no violation."""
    for record in (Record("a", b"old", 3, 1), Record("a", b"new", 5, 2), Record("a", b"cancelled", 6, 3)):
        writes.event(record)
    writes.check_all({"a": record})
    writes.check_events()
    assert (6, 3) == (writes.watched_revision, writes.events_count)


@pytest.mark.parametrize("second", [Record("b", b"new", 6, 1), Record("a", b"other", 5, 2)])
def test_a_missing_event(writes: Writes, second: Record) -> None:
    """The watch has passed the write without reporting it, or has reported another value."""
    writes.event(Record("a", b"old", 3, 1))
    writes.event(second)
    with pytest.raises(Violation, match=r"missing event.*revision 5"):
        writes.check_events()


@pytest.mark.parametrize(("second", "words"), [(Record("a", b"", 9, 3), "missing event"), (Record("b", b"", 3, 1), "repeated")])
def test_events_have_no_gaps_and_no_repetitions(second: Record, words: str) -> None:
    """Also those of writes that were not acknowledged."""
    writes = Writes()
    writes.event(Record("a", b"", 3, 1))
    with pytest.raises(Violation, match=words):
        writes.event(second)


def test_two_holders() -> None:
    """At the same time, or one after the other with a fence that does not increase."""
    locks = Locks()
    with locks.held("lock", Holder("ann", 1, 30), 0), pytest.raises(Violation, match=r"bob got .* while ann"):
        locks.held("lock", Holder("bob", 2, 30), 29).__enter__()
    with pytest.raises(Violation, match="after fence 1"):
        locks.held("lock", Holder("bob", 1, 30), 29).__enter__()


def test_holders_that_are_allowed() -> None:
    """Those of other locks, those after a release, and those whose lease may have expired on a slow machine."""
    locks = Locks()
    with (
        locks.held("lock", Holder("ann", 1, 30), 0),
        locks.held("other", Holder("bob", 2, 30), 0),
        locks.held("lock", Holder("after the lease of ann", 4, 60), 30),
        locks.held("lock", Holder("response after its lease", 3, 31), 31),
    ):
        pass
    with locks.held("lock", Holder("after the release", 5, 60), 32):
        assert 4 == locks.holds_count


def test_hashes_are_compared_at_the_same_index() -> None:
    """Nodes at different indexes prove nothing, so they are compared again."""
    assert check_hashes({"a": (7, "x"), "b": (7, "x"), "c": (7, "x")})
    assert not check_hashes({"a": (7, "x"), "b": (7, "x"), "c": (8, "y")})
    for third in ((7, "x"), (8, "z")):
        with pytest.raises(Violation, match="hashes differ"):
            check_hashes({"a": (7, "x"), "b": (7, "y"), "c": third})


def test_the_hash_covers_the_whole_state() -> None:
    """Only the header and the checksum of a backup are left out."""
    state = state_of([b'{"index":7,"term":1}', b"first", b"last", b'{"lines":2,"crc":"1"}'])
    assert state == state_of([b'{"index":7,"term":2}', b"first", b"last", b'{"lines":2,"crc":"2"}'])
    for lines in ([b"First", b"last"], [b"first", b"lasT"]):
        index, digest = state_of([b'{"index":7,"term":1}', *lines, b'{"lines":2,"crc":"1"}'])
        assert (7, False) == (index, digest == state[1])
    with pytest.raises(Failed, match="incomplete"):
        state_of([b'{"index":7,"term":1}', b"first"])


def test_growth() -> None:
    """It is found among values that vary more than it grows in a round."""
    with pytest.raises(Violation, match="memory keeps growing"):
        check_growth("memory", [200 + 2 * number + 15 * (number % 3) for number in range(30)], 16)


@pytest.mark.parametrize("samples", [[50, 100, 150, *[200] * 6], [*[200] * 8, 900], [200, 230] * 5, [100, 200, 300]])
def test_what_is_no_growth(samples: list[int]) -> None:
    """A cache that fills up, a peak, noise, and too few samples."""
    check_growth("memory", samples, 16)


def test_a_hang() -> None:
    """The time counts from the end of the last failure, and a call that has ended is forgotten."""
    watchdog = Watchdog(100)
    with watchdog.waiting("a put", 10) as wait, watchdog.waiting("a get", 90):
        watchdog.check(110, 0)
        watchdog.check(500, math.inf)
        watchdog.check(500, 400)
        with pytest.raises(Violation, match=r"hang: a put .*no response"):
            watchdog.check(111, 0)
        wait.last_error = "no_leader"
        with pytest.raises(Violation, match="last error: no_leader"):
            watchdog.check(501, 400)
    watchdog.check(1000, 0)
