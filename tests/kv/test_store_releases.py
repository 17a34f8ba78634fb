"""Each command of the log does the same in every release: nodes apply old logs again, and members may run different releases."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import BuiltinImporter, FrozenImporter, PathFinder
from pathlib import Path
from random import Random
from typing import Any
from unittest import mock

import pytest

from hraft.kv.commands import (
    TO_THE_LAST,
    CloseSession,
    Command,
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
    RevokeLease,
    Set,
    SetMany,
    Simple,
    Transaction,
    encode_command,
)
from hraft.kv.results import LeaseGranted, SessionOpened, decode_result
from tests.releases import RELEASES, unpack

MODULES = ("hraft.limits", "hraft.kv.results", "hraft.kv.store")
PRESENT = {name: import_module(name) for name in MODULES}
KEYS = (b"a", b"a/b", b"a/c", b"b", b"c", b"\xff")
OWNERS = ("", "ada", "web")
LIMITS = {
    "history_events_count": 30,
    "history_bytes": 9000,
    "sessions_count": 5,
    "session_answers_count": 3,
    "sessions_bytes": 3000,
}


class Commands:
    """Random commands. Most of them succeed, because they use the last leases and sessions."""

    def __init__(self, seed: int, keeps_leases: bool) -> None:
        self._chance = Random(seed)
        self._keeps_leases = keeps_leases
        self._leases = [1]
        #: The last serial of each session.
        self._sessions: dict[int, int] = {}
        self._last_once: list[Once] = []

    def created(self, result: object) -> None:
        """Use a new lease or session from now on."""
        if isinstance(result, LeaseGranted):
            self._leases = [*self._leases[-2:], result.lease]
        elif isinstance(result, SessionOpened):
            self._sessions[result.client] = 0

    def next(self) -> Command:
        chance = self._chance
        kind = chance.random()
        if kind < 0.04 or not self._sessions:
            return OpenSession(chance.choice(OWNERS))
        client = chance.choice(list(self._sessions)[-7:])
        if kind < 0.05:
            return CloseSession(client)
        if kind < 0.1 and self._last_once:
            return chance.choice(self._last_once)
        if kind < 0.5:
            self._sessions[client] += chance.choice((1, 1, 2))
            once = Once(client, self._sessions[client], self._simple())
            self._last_once = [*self._last_once[-9:], once]
            return once
        return self._simple()

    def _simple(self) -> Simple:
        chance = self._chance
        key, kind = chance.choice(KEYS), chance.random()
        if kind < 0.1:
            return Set(key, self._value())
        if kind < 0.15:
            return Delete(key)
        if kind < 0.2:
            return SetMany(tuple((each, self._value()) for each in chance.sample(KEYS, 2)))
        if kind < 0.35:
            return GrantLease(60, chance.choice(OWNERS))
        if kind < 0.4:
            return RevokeLease(chance.choice(self._leases))
        if kind < 0.45:
            return ExpireLeases(tuple(self._leases[: chance.randrange(3)]))
        return Compact(chance.randrange(1, 400)) if kind < 0.47 else self._transaction()

    def _transaction(self) -> Transaction:
        chance = self._chance
        first, second, *others = chance.sample(KEYS, len(KEYS))
        target: Any = chance.choice(("version", "create_revision", "mod_revision", "lease"))
        end = chance.choice((None, TO_THE_LAST))
        compare = Compare(first, target, chance.choice(("=", "!=", "<", ">")), chance.randrange(3), end)
        nested = Transaction((compare,), (self._put(others[0]),), (DeleteRange(others[0], None, True),))
        reads = (GetRange(b"a", TO_THE_LAST, chance.choice((None, 2))), DeleteRange(second, None, chance.random() < 0.5))
        return Transaction((compare,), (*map(self._put, others[1:]), nested, *reads), (self._put(first), reads[0]))

    def _put(self, key: bytes) -> Put:
        keeps_value, keeps_lease = self._chance.random() < 0.05, self._keeps_leases and self._chance.random() < 0.2
        lease = 0 if keeps_lease else self._chance.choice((0, *self._leases))
        return Put(key, self._value(), lease, self._chance.random() < 0.3, keeps_value, keeps_lease)

    def _value(self) -> bytes:
        return self._chance.choice((b"", b"1", b"\xfe", b"long" * 50))


def modules_of(folder: Path) -> dict[str, Any]:
    """Import the store from a directory, beside the one that is tested."""
    others = {name: module for name, module in sys.modules.items() if name.partition(".")[0] != "hraft"}
    # pytest's import hook would remember this directory, and look for the data files of hraft there in later tests.
    finders = [BuiltinImporter, FrozenImporter, PathFinder]
    with (
        mock.patch.dict(sys.modules, others, clear=True),
        mock.patch.multiple(sys, path=[str(folder), *sys.path], meta_path=finders),
    ):
        return {name: import_module(name) for name in MODULES}


def store_of(modules: dict[str, Any], slice_keys_count: int) -> Any:
    """Return a store with small limits."""
    store_limits = modules["hraft.limits"].StoreLimits
    # In hraft 0.1.0, this limit is a constant.
    slices = {"lease_slice_keys_count": slice_keys_count} if "lease_slice_keys_count" in store_limits.__struct_fields__ else {}
    return modules["hraft.kv.store"].KeyValueStore(store_limits(**LIMITS, **slices))


@pytest.fixture(scope="module", params=RELEASES)
def released(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    modules = modules_of(unpack(request.param, "hraft", tmp_path_factory.mktemp("release")))
    assert modules["hraft.limits"] is not PRESENT["hraft.limits"]
    return modules


@pytest.mark.scenario("O15")
@pytest.mark.parametrize("slice_keys_count", [1, 1000])
def test_each_command_does_the_same(released: dict[str, Any], slice_keys_count: int) -> None:
    """Also between the steps in which the keys of an ended lease are deleted.

    The results include error messages, because their length decides which results of sessions fit into memory.
    """
    encode_old, encode_new = (modules["hraft.kv.results"].encode_result for modules in (released, PRESENT))
    with mock.patch.object(released["hraft.limits"], "LEASE_SLICE_KEYS_COUNT", slice_keys_count, create=True):
        for seed in range(10):
            old, new = store_of(released, slice_keys_count), store_of(PRESENT, slice_keys_count)
            # In these steps, hraft 0.1.0 keeps a lease that has ended, and cannot read its own snapshot.
            commands = Commands(seed, keeps_leases=slice_keys_count > 1)
            for index in range(1, 500):
                line = encode_command(commands.next())
                result = encode_new(new.apply(index, line))
                assert encode_old(old.apply(index, line)) == result, (seed, index, line)
                commands.created(decode_result(result))
            assert list(new.snapshot()) == list(new.restored(old.snapshot()).snapshot())
