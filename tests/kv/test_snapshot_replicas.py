"""Every state that commands can reach survives a snapshot, and a restored replica behaves like the others from then on.

All limits are tiny, so that large work is done in steps, and the store drops what exceeds its limits, all the time.
"""

from collections.abc import Iterator
from random import Random
from unittest import mock

import pytest

from hraft import limits
from hraft.feature_level import FEATURE_LEVEL, SUPPORTED_LEVEL
from hraft.kv.store import KeyValueStore
from hraft.limits import StoreLimits
from tests.worlds.nodes.random_commands import RandomCommands
from tests.worlds.nodes.store_check import check_invariants, check_restored

pytestmark = pytest.mark.integration

SMALL = StoreLimits(
    history_events_count=9,
    history_bytes=4_000,
    sessions_count=3,
    session_answers_count=2,
    sessions_bytes=1_200,
    lease_slice_keys_count=1,
)


@pytest.fixture(autouse=True)
def _tiny_limits() -> Iterator[None]:
    with mock.patch.multiple(limits, LEASE_KEYS_COUNT=3, LEASES_COUNT=6, DELETE_KEYS_COUNT=4):
        yield


@pytest.mark.scenario("C17")
@pytest.mark.parametrize("seed", range(8))
def test_a_restored_replica_behaves_like_the_others(seed: int) -> None:
    """Its results and its later snapshots are equal, wherever it was restored."""
    for world in range(25):
        chance, store, replica = Random(seed * 1000 + world), KeyValueStore(SMALL), KeyValueStore(SMALL)
        commands, level = RandomCommands(chance, level=SUPPORTED_LEVEL), chance.choice((1, FEATURE_LEVEL))
        for index in range(1, 60):
            if index == 40:
                level = SUPPORTED_LEVEL
            assert store.use_feature_level(level) == replica.use_feature_level(level)
            command = commands.command()
            line = commands.encode(command)
            result = store.apply(index, line)
            commands.applied(index, command, result)
            assert replica.apply(index, line) == result
            check_invariants(store, level)
            replica = chance.choice((replica, replica, check_restored(replica, level)))
            assert list(store.snapshot()) == list(replica.snapshot())


def test_a_snapshot_is_of_one_moment() -> None:
    """It is encoded in another thread, while the store goes on."""
    for seed in range(25):
        commands, store, taken = RandomCommands(Random(seed), level=SUPPORTED_LEVEL), KeyValueStore(SMALL), []
        for index in range(1, 60):
            command = commands.command()
            commands.applied(index, command, store.apply(index, commands.encode(command)))
            taken.append((list(store.snapshot()), store.snapshot()))
        for expected, lines in taken:
            assert expected == list(lines)
