"""Every state that commands can reach survives a snapshot, and a restored replica behaves like the others from then on.

All limits are tiny, so that large work is done in steps, and the store drops what exceeds its limits, all the time.
"""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from unittest import mock

import pytest

from hraft import limits
from hraft.feature_level import FEATURE_LEVEL
from hraft.kv.commands import (
    CloseSession,
    Compact,
    Compare,
    Delete,
    DeleteRange,
    ExpireLeases,
    GetRange,
    GrantLease,
    Once,
    OpenSession,
    Put,
    RemoveUser,
    RevokeLease,
    Set,
    SetMany,
    SetUser,
    Simple,
    Transaction,
    encode_command,
    level_of,
)
from hraft.kv.results import LeaseGranted, Result, SessionOpened
from hraft.kv.store import KeyValueStore
from hraft.kv.users import ROLES, User
from hraft.limits import StoreLimits

SMALL = StoreLimits(
    history_events_count=9,
    history_bytes=4_000,
    sessions_count=3,
    session_answers_count=2,
    sessions_bytes=1_200,
    lease_slice_keys_count=1,
)
KEYS = [b"a", b"b", b"c", b"d", b"e", b"f", b"g", b"\xff"]


class Clients:
    """Random commands. Their leases and sessions are mostly those that exist, or did a moment ago."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.leases = [99]
        self.sessions = [99]

    def lines(self, count: int) -> Iterator[bytes]:
        for _ in range(count):
            command = self.command()
            if self.random.random() < 0.3:
                command = Once(self.random.choice(self.sessions[-4:]), self.random.randint(1, 5), command)
            yield encode_command(command, self.random.randint(level_of(command), FEATURE_LEVEL))

    def answered(self, result: Result) -> None:
        if isinstance(result, LeaseGranted):
            self.leases.append(result.lease)
        if isinstance(result, SessionOpened):
            self.sessions.append(result.client)

    def command(self) -> Simple:
        pick, lease = self.random.choice, self.random.choice(self.leases[-4:])
        key, value, owner = pick(KEYS), pick([b"", b"1", b"\xfe", b"x" * 300]), pick(["", "ada", "bob"])
        simple: list[Simple] = [
            Set(key, value),
            SetMany(tuple((each, value) for each in self.random.sample(KEYS, 2))),
            Delete(key),
            GrantLease(pick([1, 5]), owner),
            RevokeLease(lease),
            ExpireLeases(pick([(), (lease,), tuple(dict.fromkeys(self.leases[:-4:-1]))])),
            Compact(pick([1, 5, 20])),
            OpenSession(owner),
            CloseSession(pick(self.sessions[-4:])),
            SetUser(User(owner or "eve", pick(ROLES)), pick([0, *range(60)])),
            RemoveUser(owner or "eve"),
        ]
        return pick(simple) if self.random.random() < 0.5 else self.transaction(lease)

    def transaction(self, lease: int) -> Transaction:
        pick, keys = self.random.choice, self.random.sample(KEYS, self.random.randint(1, 4))
        puts = tuple(Put(key, pick([b"1", b"2"]), pick([0, lease, lease]), pick([True, False])) for key in keys)
        kept = tuple(Put(key, b"3", ignore_value=pick([True, False]), ignore_lease=True) for key in keys[:1])
        ranges = (pick([DeleteRange, GetRange])(keys[0], pick([None, b"", b"c"])),)
        compare = (Compare(keys[0], "lease", pick(["=", "!="]), pick([0, lease]), pick([None, b""])),)
        return Transaction(pick([(), compare]), pick([puts, puts, kept, kept, ranges]), pick([(), kept]))


@pytest.fixture(autouse=True)
def _tiny_limits() -> Iterator[None]:
    with mock.patch.multiple(limits, LEASE_KEYS_COUNT=4, LEASES_COUNT=6, DELETE_KEYS_COUNT=6):
        yield


@pytest.mark.scenario("C17")
@pytest.mark.parametrize("seed", range(8))
def test_a_restored_replica_behaves_like_the_others(seed: int) -> None:
    """Its results and its later snapshots are equal, wherever it was restored."""
    for world in range(25):
        clients, store, replica = Clients(seed * 1000 + world), KeyValueStore(SMALL), KeyValueStore(SMALL)
        for index, line in enumerate(clients.lines(60), start=1):
            result = store.apply(index, line)
            clients.answered(result)
            assert replica.apply(index, line) == result
            if clients.random.random() < 0.3:
                replica = replica.restored(list(replica.snapshot()))
            assert list(store.snapshot()) == list(replica.snapshot())


def test_a_snapshot_is_of_one_moment() -> None:
    """It is encoded in another thread, while the store goes on."""
    for seed in range(25):
        clients, store, taken = Clients(seed), KeyValueStore(SMALL), []
        for index, line in enumerate(clients.lines(60), start=1):
            clients.answered(store.apply(index, line))
            taken.append((list(store.snapshot()), store.snapshot()))
        for expected, lines in taken:
            assert expected == list(lines)
