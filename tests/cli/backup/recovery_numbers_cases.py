"""What test_recovery_numbers.py shares with its slow tests in tests/slow/edges/cli/backup."""

from __future__ import annotations

from hypothesis import settings
from hypothesis import strategies as st

from hraft.cli.backup.recovery import continue_at_time
from hraft.kv.commands import HIGHEST_RAISED_REVISION, GrantLease, OpenSession, RaiseRevision, Set, encode_command
from hraft.kv.store import KeyValueStore
from hraft.storage.storage import INDEX_NANOSECONDS

#: A time in 2027, in the unit of indexes.
NOW = 180_000_000_000_000


HOUR = 3600 * 10**9 // INDEX_NANOSECONDS


#: The figures of docs/recovery.md#limits-of-a-restore.
HIGHEST_SAFE_RAISE, STEP = 2**47, 2**49


class History:
    """Clusters that replace each other. Each entry takes one unit of the clock, which is the highest rate that is allowed."""

    def __init__(self):
        self.time, self.index, self.store = NOW, 0, KeyValueStore()
        #: The lines and the last index of each backup.
        self.backups = []
        #: The revisions of all writes, and the ids of all leases and sessions, in the order of time.
        self.revisions, self.ids = [], []

    def apply(self, command):
        self.time += 1
        self.index += 1
        return self.store.apply(self.index, encode_command(command, 2))

    def write(self, count=1):
        """Write so many times. Only the last write is executed."""
        self.wait(count - 1)
        self.index += count - 1
        self.store._keyspace.revision += count - 1
        self.revisions.append(self.apply(Set(b"key", b"")).revision)

    def open(self, idle_entries_count=0):
        """Create a lease and a session, after entries that change no key."""
        self.wait(idle_entries_count)
        self.index += idle_entries_count
        self.ids += [self.apply(GrantLease(10)).lease, self.apply(OpenSession()).client]

    def wait(self, duration):
        self.time += duration

    def raise_to(self, revision):
        self.apply(RaiseRevision(revision))

    def back_up(self, _=None):
        self.backups.append((list(self.store.snapshot()), self.index))

    def restore(self, number):
        self.wait(1)
        lines, last_index = self.backups[number % len(self.backups)]
        self.store = KeyValueStore().restored(lines)
        self.index = continue_at_time(self.store, last_index, self.time * INDEX_NANOSECONDS)
        self.write()
        self.open()

    def run(self, steps):
        for name, argument in steps:
            getattr(self, name)(argument)


def histories(*raises):
    counts = st.sampled_from((1, 2, 1000, 3_000_000_000))
    steps = (
        st.tuples(st.just("write"), counts),
        st.tuples(st.just("open"), counts),
        st.tuples(st.just("wait"), st.sampled_from((1, HOUR, 9 * HOUR, 100_000 * HOUR // 12))),
        st.tuples(st.just("back_up"), st.none()),
        st.tuples(st.just("restore"), st.integers(-2, 3)),
        *(st.tuples(st.just("raise_to"), revisions) for revisions in raises),
    )
    return st.lists(st.one_of(steps), min_size=4, max_size=16)


def assert_increasing(numbers):
    assert sorted(set(numbers)) == numbers


def started(raised_revision=1):
    history = History()
    history.raise_to(raised_revision)
    history.write()
    history.open()
    history.back_up()
    return history


BACK_UP, RESTORE_FIRST, RESTORE_LAST = ("back_up", None), ("restore", 0), ("restore", -1)


ANY_RAISE = st.sampled_from((HIGHEST_SAFE_RAISE + 1, NOW - HOUR, NOW + HOUR, 10**15, HIGHEST_RAISED_REVISION))


ANY_RAISE |= st.integers(1, HIGHEST_RAISED_REVISION)


FEW = settings(max_examples=settings().max_examples // 2)
