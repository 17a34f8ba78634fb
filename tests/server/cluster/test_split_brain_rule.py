"""The cases in the docstring of `hraft.server.cluster.split_brain_rule`, one by one."""

import pytest

from hraft.cluster_identity import ClusterClaim, cluster_name
from hraft.server.cluster.split_brain_rule import Action, action_for, has_quorum, is_other_cluster

SERVE, PAUSE, SHUT_DOWN = Action.SERVE, Action.PAUSE, Action.SHUT_DOWN
#: The fingerprints of clusters that come from the same data begin with the same 16 characters.
FIRST, SECOND, THIRD = ("a" * 16 + end for end in "123")
UNRELATED = "b" * 17

SERVING = {}
STARTING = {"is_serving": False}
ALONE = {"voters_count": 1}
UNUSED = {**ALONE, "is_used": False}


def claim(cluster, **fields):
    return ClusterClaim(cluster, **{"life": cluster, "voters_count": 3, "is_voter": True, **fields})


@pytest.mark.parametrize(
    ("first", "second", "actions"),
    [
        pytest.param(UNUSED, SERVING, (SHUT_DOWN, SERVE), id="unused and serving"),
        pytest.param(STARTING, UNUSED, (SERVE, SHUT_DOWN), id="starting and unused"),
        pytest.param(UNUSED, UNUSED, (SHUT_DOWN, SERVE), id="both unused"),
        pytest.param(UNUSED, UNUSED | STARTING, (SERVE, SHUT_DOWN), id="both unused, and one serves"),
        pytest.param(UNUSED | STARTING, UNUSED | STARTING, (SHUT_DOWN, PAUSE), id="both unused and starting"),
        pytest.param(SERVING, STARTING, (SERVE, SHUT_DOWN), id="serving and starting"),
        pytest.param(STARTING, STARTING, (PAUSE, PAUSE), id="both start"),
        pytest.param(SERVING, SERVING, (PAUSE, PAUSE), id="both serve"),
        pytest.param(UNUSED | {"recovered_from": SECOND}, SERVING, (SHUT_DOWN, SERVE), id="recovered from the other"),
        pytest.param(UNUSED | {"recovered_from": THIRD}, SERVING, (PAUSE, PAUSE), id="recovered from a third"),
    ],
)
def test_related_clusters_that_have_each_others_addresses(first, second, actions):
    own, other = claim(FIRST, rivals=[SECOND], **first), claim(SECOND, rivals=[FIRST], **second)
    assert actions == (action_for(own, other), action_for(other, own))


@pytest.mark.parametrize(
    ("own", "other", "action"),
    [
        (SERVING, claim(SECOND), SERVE),
        (STARTING, claim(SECOND), PAUSE),
        (STARTING, claim(SECOND, **UNUSED), SERVE),
        (STARTING | ALONE, claim(SECOND, **UNUSED), PAUSE),
        (UNUSED, claim(SECOND), SHUT_DOWN),
        (SERVING, claim(UNRELATED), SERVE),
        (STARTING, claim(UNRELATED), SERVE),
        (ALONE, claim(UNRELATED), SERVE),
        (STARTING | ALONE, claim(UNRELATED), SHUT_DOWN),
    ],
)
def test_another_cluster_that_has_no_address_of_this_one(own, other, action):
    assert action == action_for(claim(FIRST, rivals=[other.cluster], **own), other)


@pytest.mark.parametrize(("lives", "expected"), [("a", False), ("aa", False), ("ab", True)])
def test_a_cluster_without_a_leader_counts_only_if_a_majority_runs(lives, expected):
    running = [claim(FIRST, life=life, has_leader=False) for life in lives]
    assert expected == has_quorum(running[0], [*running, claim(SECOND)])


def test_a_member_that_has_not_applied_a_restore_belongs_to_its_cluster():
    current = claim(cluster_name("1" * 32, lineage="2" * 16), has_leader=False)
    former = claim(cluster_name("1" * 32), has_leader=False)
    assert not is_other_cluster(current, former)
    assert has_quorum(current, [current, former])


@pytest.mark.parametrize(("fields", "expected"), [(ALONE, True), (SERVING, False)])
def test_copies_of_a_single_voter_are_different_clusters(fields, expected):
    assert expected == is_other_cluster(claim(FIRST, life="a", **fields), claim(FIRST, life="b", **fields))
