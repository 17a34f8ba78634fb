"""Reads at an earlier revision, against a model that keeps a copy of all keys for each revision."""

from random import Random

import pytest

from hraft.kv import history
from hraft.kv.commands import Compact, DeleteRange, Set, SetMany, Transaction, encode_command, is_within
from hraft.kv.store import KeyValueStore
from hraft.limits import StoreLimits
from hraft.steps import run_to_completion

KEYS = [b"%02d" % number for number in range(30)]


class World:
    def __init__(self, seed):
        self.chance = Random(seed)
        self.store = KeyValueStore(StoreLimits(history_events_count=60), leaf_keys_count=4)
        self.copies = {0: {}}

    def change(self):
        chance, store = self.chance, self.store
        what, key = chance.random(), chance.choice(KEYS)
        if what < 0.01:
            self.store = store.restored(store.snapshot())
            return
        if what < 0.03:
            command = Compact(max(1, store.revision - chance.randrange(20)))
        elif what < 0.2:
            command = Transaction((), (DeleteRange(key, chance.choice((None, key[:1] + b"~"))),))
        elif what < 0.4:
            command = SetMany(tuple((each, b"%d" % store.revision) for each in chance.sample(KEYS, 5)))
        else:
            command = Set(key, b"%d" % store.revision)
        store.apply(1, encode_command(command))
        self.copies[store.revision] = dict(store.range())


@pytest.mark.parametrize("seed", range(5))
def test_reads_return_the_past_whatever_happens_between_their_steps(seed, monkeypatch):
    monkeypatch.setattr(history, "STEP_EVENTS_COUNT", 7)
    monkeypatch.setattr(history, "BLOCK_EVENTS_COUNT", 8)
    world = World(seed)
    chance, pauses_count = world.chance, 0
    for _ in range(60):
        world.change()
        revision = chance.randint(world.store.oldest_revision, world.store.revision)
        past = world.copies[revision]
        assert [world.store.get_at(revision, key) for key in KEYS] == [past.get(key) for key in KEYS]
        start, end, first = chance.choice(KEYS[:15]), chance.choice((None, b"", *KEYS[10:])), chance.choice((b"", *KEYS[:9]))
        steps = world.store.range_at(revision, start, end, first)
        with pytest.raises(StopIteration) as stop:
            while True:
                next(steps)
                pauses_count += 1
                world.change()
        pairs, count = stop.value.value
        found = []
        for pair in pairs:
            found.append(pair)
            world.change()
        expected = [(key, record) for key, record in past.items() if is_within(key, start, end)]
        assert (found, count) == ([pair for pair in expected if pair[0] >= first], len(expected))
    assert pauses_count > 50


@pytest.fixture
def store():
    made = KeyValueStore()
    made.apply(1, encode_command(SetMany(((b"changed", b"old"), (b"quiet", b"old")))))
    for part in range(10):
        made.apply(2, encode_command(SetMany(tuple((b"%d/%d" % (part, number), b"") for number in range(2_000)))))
    made.apply(3, encode_command(Set(b"changed", b"new")))
    return made


class Counted(bytes):
    """A key that counts how often it is compared for equality."""

    count = 0
    __hash__ = bytes.__hash__

    def __eq__(self, other):
        self.count += 1
        return bytes.__eq__(self, other)


def test_an_unchanged_key_needs_no_history(store):
    store._keyspace.history = None
    assert store.get_at(1, b"quiet").value == b"old"


def test_gets_of_a_changed_key_share_one_scan(store):
    key = Counted(b"changed")
    assert store.get_at(1, key).value == b"old"
    blocks = dict(store._keyspace.history._blocks)
    assert store.get_at(1, b"missing") is None
    assert key.count <= 2 * history.BLOCK_EVENTS_COUNT
    assert all(store._keyspace.history._blocks[place] is block for place, block in blocks.items())


def test_a_range_is_found_in_steps(store):
    assert len(list(store.range_at(1, b"", b""))) == 20_000 // history.STEP_EVENTS_COUNT
    assert run_to_completion(store.range_at(1, b"", b""))[1] == 2
