"""The slow tests that belong to tests/node/test_upgrade.py."""

from __future__ import annotations

import pytest

from hraft.errors import UpgradeNeeded
from hraft.feature_level import FEATURE_LEVEL
from tests.support.feature_levels import levels, old_cluster, upgrade


@pytest.mark.scenario("O24")
def test_the_level_is_raised_after_the_last_upgrade() -> None:
    """Not before: a member that is down may come back with the old version."""
    cluster = old_cluster()
    for node_id in ("node0", "node1"):
        upgrade(cluster.members[node_id])
        cluster.settle()
        cluster.run(2.0)
        assert {0} == levels(cluster)
    cluster.members["node2"].crash()
    cluster.run(2.0)
    assert {0} == levels(cluster)
    assert ("node2",) == cluster.the_leader().service.upgrade_waits_for()
    cluster.members["node2"].feature_level = FEATURE_LEVEL
    cluster.members["node2"].start()
    cluster.run_until(lambda: {FEATURE_LEVEL} == levels(cluster), "the level is raised")
    assert () == cluster.the_leader().service.upgrade_waits_for()


@pytest.mark.scenario("O24")
def test_new_commands_of_programs_wait_for_the_last_upgrade() -> None:
    """Members with the old version would skip them. The error names these members."""
    cluster = old_cluster()
    upgrade(cluster.members["node0"])
    cluster.settle()
    with pytest.raises(UpgradeNeeded, match="upgrade node1, node2"):
        cluster.members["node0"].service.check(b'{"op":"user_remove","user":"ada"}')
    for node_id in ("node1", "node2"):
        upgrade(cluster.members[node_id])
    cluster.run_until(lambda: {FEATURE_LEVEL} == levels(cluster), "the level is raised")
    cluster.members["node0"].service.check(b'{"op":"user_remove","user":"ada"}')
