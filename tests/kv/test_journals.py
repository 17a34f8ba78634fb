"""Journals and the search for past changes, against a model that keeps everything in lists."""

from random import Random

import pytest

from hraft.errors import LogCorrupted
from hraft.kv import change_search
from hraft.kv.change_search import ChangeSearch
from hraft.kv.commands import (
    Compact,
    Delete,
    DeleteRange,
    EnableHistory,
    EraseHistory,
    Increment,
    Once,
    OpenSession,
    Put,
    Set,
    SetMany,
    Transaction,
    encode_command,
    stamped,
)
from hraft.kv.results import NotDone
from hraft.kv.store import KeyValueStore
from hraft.limits import StoreLimits

KEYS = [b"a/1", b"a/2", b"a/3", b"a/\xff", b"b/1", b"b/2", b"c"]
KEPT_COUNT = 3


def apply(store, command, user="ann", index=1):
    line = encode_command(command)
    return store.apply(index, line if user is None else stamped(command, line, user, index))


def finished(steps):
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return end.value


def listed(store, name, is_prefix=True, page_count=1000):
    """Return (revision, key, old, new, user) for all changes, which are read page by page."""
    found, position = [], (store.revision + 1, None)
    while page := finished(ChangeSearch(store._keyspace, name, is_prefix).find(0, *position, page_count)):
        found += [(each.revision, each.key, each.old, each.new, each.user) for each, _ in page]
        position = found[-1][:2]
    return found


class ModelJournal:
    def __init__(self, size_bytes, since):
        self.size_bytes, self.since, self.changes = size_bytes, since, []

    def whole(self):
        last = [change for key in KEYS for change in [each for each in self.changes if each[1] == key][-KEPT_COUNT:]]
        return [change for change in last if change[0] > self.since]

    def entries(self):
        whole = self.whole()
        kept = [change for change in self.changes if change[0] in {each[0] for each in whole}]
        return [change if change in whole else (*change[:2], None, None, None) for change in kept]

    def add(self, changes):
        self.changes += changes
        while sum(512 + len(key) + len(old or b"") + len(new or b"") for _, key, old, new, _ in self.entries()) > self.size_bytes:
            self.since = self.entries()[0][0]

    def is_source_of(self, revision, key):
        own = [change[0] for change in self.whole() if change[1] == key]
        return revision >= own[0] if len(own) == KEPT_COUNT else revision > self.since


def expected(journals, everything, store, keys):
    found = {entry[:2]: entry for journal in journals.values() for entry in journal.entries()}
    for revision, key, old, new, _ in everything:
        if revision > store.oldest_revision and not (key[:2] in journals and journals[key[:2]].is_source_of(revision, key)):
            found[revision, key] = (revision, key, old, new, None)
    selected = [each for each in found.values() if each[1] in keys]
    with_values = {each[0] for each in selected if each[2] != each[3]}
    return sorted((each for each in selected if each[0] in with_values), key=lambda each: (-each[0], each[1]))


def draw_command(random, store):
    key, other = random.sample(KEYS, 2)
    value, prefix = random.choice([b"", b"1", b"2", b"\xfe", b"x" * 900]), random.choice(["a/", "b/"])
    weights = {
        Set(key, value): 12,
        SetMany(tuple((each, value) for each in random.sample(KEYS, 4))): 4,
        Delete(key): 2,
        Transaction((), (DeleteRange(b"a/2", b"b/2"),)): 1,
        Transaction((), (Put(key, value, ttl_seconds=60),)): 2,
        Transaction((), (Increment(key, 1), Put(other, value))): 3,
        Compact(store.revision or 1): 0.5,
        EnableHistory(prefix, KEPT_COUNT, random.choice([4000, 9000, 100_000])): 3,
        EraseHistory(prefix): 0.2,
    }
    return random.choices(list(weights), list(weights.values()))[0]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 20))])
def test_the_history_equals_the_model_across_snapshots(seed, monkeypatch):
    def values():
        return {key: record.value for key, record in store.range() if not record.lease}

    monkeypatch.setattr(change_search, "_STEP_ITEMS_COUNT", 3)
    random, journals, everything = Random(seed), {}, []
    store, twin = (KeyValueStore(StoreLimits(history_events_count=12)) for _ in range(2))
    for index in range(1, 150):
        command, user, before = draw_command(random, store), random.choice(["ann", 'b"ö', "", None]), values()
        assert apply(twin, command, user, index) == apply(store, command, user, index)
        after = values()
        changes = [
            (store.revision, key, before.get(key), after.get(key), user) for key in KEYS if before.get(key) != after.get(key)
        ]
        everything += changes
        incremented = [each.key for each in getattr(command, "then", ()) if isinstance(each, Increment)]
        for prefix, journal in journals.items():
            journal.add([change for change in changes if change[1].startswith(prefix) and change[1] not in incremented])
        if isinstance(command, EnableHistory):
            journals.setdefault(command.prefix.encode(), ModelJournal(command.size_bytes, store.revision))
        if isinstance(command, EraseHistory):
            journals.pop(command.prefix.encode(), None)
        if index % 7 == 0:
            store = store.restored(store.snapshot())
            assert list(twin.canonical_lines()) == list(store.canonical_lines())
        name = random.choice([b"", b"a/", b"a/", b"b", random.choice(KEYS)])
        keys = [key for key in KEYS if key.startswith(name)]
        assert expected(journals, everything, store, keys) == listed(store, name, name not in KEYS, random.randint(2, 9))
        reaches = [journal.since for prefix, journal in journals.items() if name.startswith(prefix)]
        assert min([store.oldest_revision, *reaches]) == ChangeSearch(store._keyspace, name, True).since_revision


def recording(user="ann"):
    store = KeyValueStore()
    apply(store, EnableHistory("a/", 20, 8 * 2**20))
    apply(store, Set(b"a/1", b"x"), user)
    return store


def test_a_journal_counts_in_the_corruption_check_but_not_in_the_quota():
    store = recording()
    assert list(recording("bob").canonical_lines()) != list(store.canonical_lines())
    apply(store, Delete(b"a/1"))
    assert 0 == store.size_bytes


def test_format_5_is_written_only_while_a_journal_exists():
    store, plain = recording(), KeyValueStore()
    assert next(iter(store.snapshot())).startswith(b'{"store":5,')
    apply(store, EraseHistory("a/"))
    apply(plain, Set(b"a/1", b"x"), None)
    assert list(plain.snapshot()) == list(store.snapshot())


@pytest.mark.parametrize(("old", "new"), [(b'"revision":1', b'"revision":2'), (b"a/1", b"b/1")])
def test_a_snapshot_with_an_impossible_entry_is_refused(old, new):
    *lines, last = recording().snapshot()
    with pytest.raises(LogCorrupted):
        KeyValueStore().restored([*lines, last.replace(old, new)])


def test_there_are_at_most_eight_journals_which_do_not_overlap():
    store = recording()
    prefixes = ["a", "a/b", *"bcdefghi", "a/"]
    assert ["a", "a/b", "i"] == [
        each for each in prefixes if isinstance(apply(store, EnableHistory(each, 20, 8 * 2**20)), NotDone)
    ]
    assert 1 == len(store._keyspace.journals.by_prefix[b"a/"].entries)


def test_a_retry_with_another_stamp_is_applied_once():
    store = recording()
    write = Once(apply(store, OpenSession(), index=2).client, 1, Transaction((), (Increment(b"n", 1),)))
    assert apply(store, write, None, 3) == apply(store, write, "ann", 4) == apply(store, write, "ann", 5)
    assert b"1" == store.get(b"n").value


def test_only_a_real_stamp_needs_level_3():
    command = Set(b'"by', b'","by":["eve",1]')
    assert 0 == KeyValueStore().check(encode_command(command))
    assert 3 == KeyValueStore().check(stamped(command, encode_command(command), "ann", 1))
