"""Each command of the log does the same in every release: nodes apply old logs again, and members may run different releases."""

import sys
from importlib import import_module
from importlib.machinery import BuiltinImporter, FrozenImporter, PathFinder
from pathlib import Path
from random import Random
from typing import Any
from unittest import mock

import pytest

from hraft.kv.commands import Once, Put, Transaction, operations_of
from hraft.kv.results import decode_result
from tests.releases import RELEASES, unpack_source
from tests.worlds.nodes.random_commands import RandomCommands

pytestmark = pytest.mark.integration

MODULES = ("hraft.limits", "hraft.kv.results", "hraft.kv.store")
PRESENT = {name: import_module(name) for name in MODULES}
LIMITS = {
    "history_events_count": 30,
    "history_bytes": 9000,
    "sessions_count": 5,
    "session_answers_count": 3,
    "sessions_bytes": 3000,
}


def keeps_a_lease(command: Any) -> bool:
    simple = command.command if isinstance(command, Once) else command
    return isinstance(simple, Transaction) and any(isinstance(each, Put) and each.ignore_lease for each in operations_of(simple))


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
    modules = modules_of(unpack_source(request.param, tmp_path_factory.mktemp("release")))
    assert modules["hraft.limits"] is not PRESENT["hraft.limits"]
    return {**modules, "level": RELEASES[request.param].feature_level}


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
            level = released["level"]
            new.use_feature_level(level)
            commands = RandomCommands(Random(seed), level=level)
            for index in range(1, 500):
                command = commands.command()
                if level == 0 and slice_keys_count == 1 and keeps_a_lease(command):
                    continue  # In these steps, hraft 0.1.0 keeps a lease that has ended, and cannot read its own snapshot.
                line = commands.encode(command)
                result = encode_new(new.apply(index, line))
                assert encode_old(old.apply(index, line)) == result, (seed, index, line)
                commands.applied(index, command, decode_result(result))
                if index % 50 == 0:  # As a node that is upgraded: it must stay equal to those that are not.
                    assert list(new.snapshot()) == list(new.restored(old.snapshot()).snapshot())
                    new = new.restored(old.snapshot())
                    assert [] == new.use_feature_level(level)
