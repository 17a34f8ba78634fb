"""A leader rejects writes that it could not save, apply or answer."""

import pytest

from hraft import limits
from hraft.errors import DiskFull, ProposalDropped
from tests.support.node_clusters import Cluster, Outcome, set_command


@pytest.mark.scenario("L24")
@pytest.mark.parametrize(
    ("limit", "reason"),
    [("APPLY_LAG_ENTRIES_COUNT", "are not applied yet"), ("WAITING_PROPOSALS_COUNT", "writes are already pending")],
)
def test_writes_beyond_a_limit_are_rejected(monkeypatch: pytest.MonkeyPatch, limit: str, reason: str) -> None:
    """A rejected write is certainly not done, and writes are accepted again below the limit."""
    leader = Cluster().bootstrap(1).the_leader()
    monkeypatch.setattr(limits, limit, 0)
    rejected = Outcome(leader.service.propose(set_command("a", "1")))
    assert isinstance(rejected.error, ProposalDropped)
    assert reason in str(rejected.error)
    monkeypatch.undo()
    written = leader.cluster.write("a", "2")
    assert (written.error, leader.get("a")) == (None, "2")


def test_writes_are_rejected_while_the_disk_is_full() -> None:
    """The error names the reason, so that a client can wait until there is room."""
    leader = Cluster().bootstrap(1).the_leader()
    runtime = leader.service._runtime
    assert runtime is not None
    runtime.log_writer.full_reason = "the disk is full: no space left"
    rejected = Outcome(leader.service.propose(set_command("a", "1")))
    assert isinstance(rejected.error, DiskFull)
    assert "no space left" in str(rejected.error)
