"""A follower's request for a read index can confirm the leader. docs/internals/raft-deviations.md lists the conditions."""

import pytest

from hraft.raft.types import AppendEntriesResponse, Role
from hraft.study.cluster import SETTINGS, voters
from tests.support.isolated_raft_node import IsolatedRaftNode, accepted, heartbeat, log_of

pytestmark = pytest.mark.scenario("R14")


def leader_of(voters_count=3):
    """Return the leader of term 2, which has committed its no-op as entry 2."""
    names = [f"n{number + 1}" for number in range(voters_count)]
    solo = IsolatedRaftNode(log_of(configuration=voters(*names)))
    solo.reign()
    return solo


def request(solo, peer="n2", term=2):
    return solo.node.read_index_for(peer, term, solo.node.last_index)


@pytest.mark.parametrize(("voters_count", "expected"), [(2, 2), (3, 2), (4, None), (5, None)])
def test_the_two_nodes_must_be_a_majority(voters_count, expected):
    assert expected == request(leader_of(voters_count))


def test_requests_of_several_followers_do_not_add_up():
    solo = leader_of(5)
    assert [None] * 4 == [request(solo, peer) for peer in solo.others]


@pytest.mark.parametrize("term", [1, 3])
def test_a_follower_in_another_term_confirms_nothing(term):
    assert request(leader_of(), term=term) is None


def test_a_former_leader_returns_no_index():
    solo = leader_of()
    solo.hear("n3", heartbeat(3))
    assert [None, None] == [request(solo, term=term) for term in (2, 3)]


def test_the_first_entry_of_the_term_must_be_committed():
    solo = IsolatedRaftNode(log_of(1, 1))
    solo.lead()
    assert request(solo) is None
    solo.all_accept()
    assert 4 == request(solo)


@pytest.mark.parametrize("is_replica", [False, True])
def test_a_member_without_a_vote_confirms_nothing(is_replica):
    solo = leader_of()
    solo.act(lambda: solo.node.add_learner("n4", "n4:1", is_replica))
    solo.all_accept()
    assert [3, None] == [request(solo, peer) for peer in ("n2", "n4")]


def test_a_wiped_follower_confirms_nothing():
    solo = leader_of()
    solo.hear("n2", AppendEntriesResponse(2, False, 2, conflict_index=1, last_log_index=0))
    assert ("n2",) == solo.node.wiped_peers
    assert request(solo) is None


def test_lost_entries_are_noticed_before_the_next_heartbeat_response():
    assert leader_of().node.read_index_for("n2", 2, last_log_index=1) is None


def test_an_empty_log_confirms_nothing_even_if_the_follower_has_acknowledged_nothing():
    solo = IsolatedRaftNode()
    solo.lead()
    solo.hear("n3", accepted(2, 2))
    assert solo.node.read_index_for("n2", 2, last_log_index=0) is None


def test_a_fourth_voter_counts_before_its_promotion_is_committed():
    solo = leader_of()
    solo.act(lambda: solo.node.add_learner("n4", "n4:1"))
    solo.all_accept()
    solo.tick()
    assert (4, False) == (len(solo.node.configuration.voters), solo.node.is_configuration_committed)
    assert request(solo) is None


@pytest.mark.parametrize(("voters_count", "removed"), [(3, "n1"), (3, "n2"), (2, "n2")])
def test_a_node_that_is_being_removed_does_not_count(voters_count, removed):
    solo = leader_of(voters_count)
    solo.act(lambda: solo.node.remove(removed))
    assert Role.LEADER is solo.node.role
    assert request(solo) is None


def test_a_request_confirms_no_other_read_and_renews_no_lease():
    solo = leader_of()
    solo.act(lambda: solo.node.read_index(7))
    assert 2 == request(solo)
    solo.tick()
    assert ([], 0) == (solo.reads, solo.node.confirmed_round)


def test_requests_do_not_count_for_check_quorum():
    solo = leader_of()
    for _ in range(SETTINGS.election_timeout_ticks):
        assert 2 == request(solo)
        solo.tick()
    assert Role.FOLLOWER is solo.node.role


def test_only_the_requesting_follower_is_sent_a_commit_index_that_it_lacks():
    solo = leader_of()
    assert [("n2", 2)] == [(to, message.leader_commit) for to, message in solo.act(lambda: request(solo))]
    assert [] == solo.act(lambda: request(solo))


def test_the_read_index_is_the_commit_index_and_not_the_end_of_either_log():
    solo = leader_of()
    solo.propose()
    solo.propose()
    solo.hear("n3", accepted(2, 3))
    assert 3 == solo.node.read_index_for("n2", 2, last_log_index=2)
