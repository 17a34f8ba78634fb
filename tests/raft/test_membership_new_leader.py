"""Removals right after an election, when the leader has not found out yet what each voter has."""

import pytest

from hraft.errors import ChangeRefused
from tests.support.isolated_raft_node import IsolatedRaftNode, accepted


@pytest.mark.scenario("M9")
def test_m9_a_voter_with_an_unknown_log_carries_no_quorum() -> None:
    """It counts as responding for the first election timeout, but may be down or far behind."""
    solo = IsolatedRaftNode()
    solo.lead()
    solo.hear("n3", accepted(2, 2))
    with pytest.raises(ChangeRefused, match="no quorum: n2 has not yet shown this leader which entries it has"):
        solo.act(lambda: solo.node.remove("n3"))
    solo.hear("n2", accepted(2, 2))
    solo.act(lambda: solo.node.remove("n3"))
