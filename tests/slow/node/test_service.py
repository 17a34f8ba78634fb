"""The slow tests that belong to tests/node/test_service.py."""

from __future__ import annotations

import pytest

from hraft import limits
from hraft.errors import NotLeader, OutcomeUnknown, ProposalDropped
from hraft.raft.types import UNCOMMITTED_BYTES, Role
from hraft.simulation.machine.network import Faults
from tests.node.service_cases import ThreeNodes
from tests.support.node_clusters import ELECTION_TIMEOUT_SECONDS, TIMING, Cluster, Member, Outcome, set_command


class WriteTests(ThreeNodes):
    def count_saves(self, member: Member):
        storage, save, saved = member.storage, member.storage.save, []
        storage.save = lambda what: (saved.append(what), save(what))[1]
        return lambda: len(saved)

    @pytest.mark.scenario("C6")
    def test_no_hint_without_a_leader(self) -> None:
        """After an election timeout without a message from the leader, a follower reports no leader."""
        self.isolate(self.follower)
        self.cluster.run(3 * ELECTION_TIMEOUT_SECONDS)
        self.assertIsNone(self.follower.service.leader())
        outcome = self.cluster.wait_for(self.follower.service.submit(set_command("a", "1")), limits.PROPOSE_TIMEOUT_SECONDS)
        assert isinstance(outcome.error, NotLeader)
        self.assertIsNone(outcome.error.leader_id)

    def test_many_at_once_share_a_save(self) -> None:
        """Group commit: a thousand proposals of one turn are a handful of saves."""
        saves_count = self.count_saves(self.leader)
        self.cluster.write_many(1000)
        self.assertLess(saves_count(), 10)

    @pytest.mark.scenario("L18")
    def test_a_leader_without_quorum_takes_only_so_much(self) -> None:
        """The rest is refused as certainly not done, before the leader even notices that it is alone."""
        self.isolate(self.leader)
        command = set_command("a", "x" * 4_000_000)
        outcomes = [Outcome(self.leader.service.propose(command)) for _ in range(UNCOMMITTED_BYTES // 4_000_000 + 3)]
        refused = [outcome for outcome in outcomes if outcome.is_over]
        self.assertTrue(1 <= len(refused) <= 3, len(refused))
        self.assertIsInstance(refused[0].error, ProposalDropped)
        self.cluster.run(3 * ELECTION_TIMEOUT_SECONDS)
        self.assertEqual({OutcomeUnknown, ProposalDropped}, {type(outcome.error) for outcome in outcomes})

    def test_a_proposal_that_is_never_committed_ends_in_time(self) -> None:
        """The followers' disks hang while they go on to answer heartbeats: the client still gets an answer."""
        self.follower.writer.hang()
        self.other.writer.hang()
        proposed = self.leader.service.propose(set_command("a", "1"))
        outcome = self.cluster.wait_for(proposed, limits.PROPOSE_TIMEOUT_SECONDS + TIMING.tick_seconds)
        self.assertIsInstance(outcome.error, OutcomeUnknown)
        self.assertEqual(Role.LEADER, self.leader.role)


class FailOverTests(ThreeNodes):
    @pytest.mark.scenario("L19")
    def test_a_bad_network_changes_no_outcome(self) -> None:
        """Loss, copies, delay and reordering: what is acknowledged is there, once, and all nodes agree in the end."""
        self.cluster.network.faults = Faults(loss_chance=0.1, duplicate_chance=0.3, delay_seconds=(0.001, 0.06))
        acknowledged = 0
        for number in range(60):
            leader = self.cluster.leader()
            outcome = Outcome(leader.service.propose(set_command(f"k{number}", "v"))) if leader else None
            self.cluster.run(0.05)
            acknowledged += bool(outcome and outcome.value)
        self.cluster.network.faults = Faults()
        self.cluster.settle()
        self.assertGreater(acknowledged, 20)
        self.assertEqual(1, len(self.cluster.states()))
        store = self.leader.service.state_machine
        self.assertGreaterEqual(store.revision, acknowledged)  # type: ignore[attr-defined]

    def test_the_same_seed_gives_the_same_run(self) -> None:
        """The service uses no randomness and no clock other than those that it is given."""

        def run(seed: int) -> list[object]:
            cluster = Cluster(seed).bootstrap(3)  # Without faults, which may depose a leader during a join.
            cluster.network.faults = Faults(loss_chance=0.05, duplicate_chance=0.1, delay_seconds=(0.001, 0.05))
            cluster.write_many(20)
            cluster.run(1.0)
            return [member.service.status() for member in cluster.members.values()]

        self.assertEqual(run(5), run(5))
        self.assertNotEqual(run(5), run(6))
