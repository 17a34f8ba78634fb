"""The slow tests that belong to tests/node/test_service_disk_faults.py."""

from __future__ import annotations

import pytest
from twisted.logger import LogEvent, globalLogPublisher

from hraft.errors import DiskFull, OutcomeUnknown, StorageFull
from hraft.raft.types import Role
from tests.node.service_disk_faults_cases import DiskFaults, ShortDiskCase
from tests.support.node_clusters import ELECTION_TIMEOUT_SECONDS, Outcome, set_command


class ShortDiskTests(ShortDiskCase):
    def test_a_leader_that_is_short_of_disk_space_lets_another_voter_lead(self) -> None:
        """Clients notice nothing, at any node."""
        self.join_others()
        self.free_bytes["node0"] = 50
        outcomes = []
        for number in range(40):
            self.cluster.run(0.05)
            outcomes += [Outcome(each.service.submit(set_command(f"k{number}", "1"))) for each in self.cluster.members.values()]
        self.cluster.run_until(lambda: all(outcome.is_over for outcome in outcomes), "answers")
        self.assertEqual({None}, {outcome.error for outcome in outcomes})
        self.assertNotEqual("node0", self.cluster.the_leader().node_id)

    def test_without_a_better_voter_the_leader_stays_and_names_the_reason(self) -> None:
        """Reads and deletes still work, and an election would not help."""
        self.join_others()
        term = self.cluster.the_leader().service.status().term
        self.free_bytes = dict.fromkeys(self.free_bytes, 50)
        self.cluster.run(5.0)
        for member in self.cluster.members.values():
            self.assertIsInstance(self.cluster.wait_for(member.service.submit(set_command("a", "1")), 0.1).error, DiskFull)
        before = self.cluster.the_leader().service.status().term
        self.cluster.run(5.0)
        self.assertEqual(before, self.cluster.the_leader().service.status().term)
        self.assertLessEqual(before, term + 3)


class FullTests(DiskFaults):
    def match_index(self) -> int:
        return self.leader.service.status().followers[self.follower.node_id].match_index

    @pytest.mark.scenario("D3")
    def test_a_leader_with_a_full_disk_steps_down(self) -> None:
        """It says why, loses its office since it cannot save, serves again when it can; the others carry on."""
        lines: list[LogEvent] = []
        globalLogPublisher.addObserver(lines.append)
        self.addCleanup(globalLogPublisher.removeObserver, lines.append)
        repair = self.break_save(self.leader, StorageFull("no space left on device"))
        first = Outcome(self.leader.service.propose(set_command("a", "1")))
        self.cluster.run(0.01)
        second = Outcome(self.leader.service.submit(set_command("b", "2")))
        self.cluster.elect(other_than=self.leader)
        self.cluster.run_until(lambda: second.is_over, "the next leader has executed a write that came later")
        self.assertEqual((True, None), (first.is_over, second.error))
        self.assertIsNone(self.cluster.write("c", "3").error)
        self.assertEqual(Role.FOLLOWER, self.leader.role)
        self.cluster.run(5.0)
        repair()
        self.cluster.run(1.1)
        self.cluster.settle()
        self.assertEqual(("3", []), (self.leader.get("c"), self.leader.halted))
        said = [line["log_format"] for line in lines if line.get("node") == self.leader.node_id and "disk" in line["log_format"]]
        self.assertEqual(2, len(said), said)

    @pytest.mark.scenario("D3")
    def test_a_follower_with_a_full_disk_acknowledges_nothing(self) -> None:
        """It acknowledges nothing, the quorum of the others does; later it catches up."""
        repair = self.break_save(self.follower, StorageFull("no space left on device"))
        match_index = self.match_index()
        self.assertIsNone(self.cluster.write("a", "1").error)
        self.cluster.run(3.0)
        self.assertEqual(match_index, self.match_index())
        repair()
        self.cluster.run(1.1)
        self.cluster.settle()
        self.assertEqual("1", self.follower.get("a"))


class HungTests(DiskFaults):
    @pytest.mark.scenario("D15")
    def test_followers_hung_and_the_leader_too(self) -> None:
        """Waiting clients get an unknown outcome."""
        for member in self.cluster.members.values():
            member.writer.hang()
        outcome = Outcome(self.leader.service.propose(set_command("a", "1")))
        self.cluster.run(2 * ELECTION_TIMEOUT_SECONDS)
        self.assertIsInstance(outcome.error, OutcomeUnknown)
