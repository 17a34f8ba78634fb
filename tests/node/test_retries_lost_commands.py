"""A write whose leader was lost is only repeated, or reported as not done, if it was certainly not executed."""

from typing import Any
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from hraft.errors import OutcomeUnknown, ProposalDropped
from hraft.peers.interface import MemberChange
from hraft.raft.types import AppendEntries, EntryKind
from tests.support.node_clusters import EAGER, Cluster, Member, Outcome, set_command

pytestmark = pytest.mark.scenario("C18")


def lose(member: Member, command: bytes, term: int, after_index: int) -> Outcome:
    """Let a node find out what became of a command that it has forwarded to the leader of a term."""
    runtime, deadline = member.service._runtime, member.cluster.clock.seconds() + 10
    assert runtime is not None
    return Outcome(runtime.lost_commands.find(Failure(OutcomeUnknown("lost")), command, term, after_index, deadline, False))


def entries_in(envelope: Any) -> tuple[Any, ...]:
    return envelope.message.entries if isinstance(envelope.message, AppendEntries) else ()


def test_a_command_in_the_compacted_log_is_not_dropped() -> None:
    """The rest of the log cannot show that it is missing."""
    cluster = Cluster(snapshot_policy=EAGER).bootstrap(3)
    follower, before = cluster.followers()[0], cluster.the_leader().service.status()
    cluster.write("a", "1")
    cluster.write_many(50)
    cluster.run_until(lambda: follower.service.status().first_index > before.last.index + 2, "the entry is compacted")
    outcome = lose(follower, set_command("a", "1"), before.term, before.last.index)
    cluster.the_leader().crash()
    cluster.run_until(lambda: outcome.is_over and cluster.is_settled(), "an answer")
    assert isinstance(outcome.error, OutcomeUnknown)


def test_each_lost_command_is_searched_from_its_own_beginning() -> None:
    """One was executed before the other one was sent."""
    cluster = Cluster().bootstrap(3)
    follower, before = cluster.followers()[0], cluster.the_leader().service.status()
    index = cluster.write("a", "1").value.index
    cluster.settle()
    executed = lose(follower, set_command("a", "1"), before.term, before.last.index)
    missing = lose(follower, set_command("b", "1"), before.term, index)
    cluster.the_leader().crash()
    cluster.run_until(lambda: executed.is_over and missing.is_over, "answers")
    assert (OutcomeUnknown, ProposalDropped) == (type(executed.error), type(missing.error))


def test_a_command_may_replace_uncommitted_entries_of_its_sender() -> None:
    """A former leader has a longer log than the present one, so its command gets an index before the end of that log."""
    cluster = Cluster().bootstrap(3)
    former = cluster.the_leader()
    cluster.network.lets_pass = lambda envelope: not (envelope.to == former.node_id and entries_in(envelope))
    cluster.network.isolate(former.node_id, cluster.members)
    for _ in range(10):
        Outcome(former.service.propose(set_command("never", "1")))
    leader = cluster.elect(other_than=former)
    [other] = [member for member in cluster.followers() if member is not former]
    cluster.network.heal()
    cluster.wait_for(leader.service.confirm_read())
    cluster.run_until(lambda: former.service.leader_id == leader.node_id and former.service.can_reach_leader, "it follows")
    last_index = other.service.status().last.index
    assert former.service.status().last.index > last_index + 1
    outcome = Outcome(former.service.submit(set_command("a", "1")))
    cluster.run_until(lambda: other.service.status().last.index > last_index, "another node has the entry")
    leader.crash()
    cluster.network.lets_pass = lambda envelope: True
    cluster.run_until(lambda: outcome.is_over and cluster.is_settled(), "an answer")
    assert (OutcomeUnknown, 1) == (type(outcome.error), other.service.state_machine.revision)  # type: ignore[attr-defined]


def test_a_delayed_command_is_not_executed_in_a_later_term() -> None:
    """Its sender has repeated it by then."""
    cluster = Cluster().bootstrap(3)
    leader, follower = cluster.the_leader(), cluster.followers()[0]
    with patch.object(follower.transport, "call", return_value=Deferred()) as call:
        outcome = Outcome(follower.service.submit(set_command("a", "1")))
    for member in (follower, leader):
        cluster.wait_for(member.service.change_member(MemberChange.TRANSFER, member.node_id))
        cluster.settle()
    cluster.run_until(lambda: outcome.is_over, "an answer")
    delayed = cluster.wait_for(leader.transport.receive_request(follower.node_id, call.call_args.args[1]))
    assert (None, ProposalDropped) == (outcome.error, type(delayed.error))
    assert 1 == leader.service.state_machine.revision  # type: ignore[attr-defined]


def test_a_repeated_write_that_is_late_has_an_unknown_outcome() -> None:
    """The first attempt was not executed, but the second one is in the log of the next leader."""
    cluster = Cluster().bootstrap(3)
    follower = cluster.followers()[0]
    cluster.the_leader().crash()
    cluster.network.lets_pass = lambda envelope: all(entry.kind is not EntryKind.COMMAND for entry in entries_in(envelope))
    outcome = cluster.wait_for(follower.service.submit(set_command("a", "1"), deadline_seconds=0.7))
    cluster.network.lets_pass = lambda envelope: True
    cluster.run_until(lambda: follower.get("a") == "1", "the write is executed")
    assert isinstance(outcome.error, OutcomeUnknown)
