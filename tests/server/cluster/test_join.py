"""How a member keeps its address in the configuration up to date."""

from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from hraft.errors import ChangeRefused
from hraft.net.addresses import Address
from hraft.node.service import LeaderHint
from hraft.raft.types import Configuration
from hraft.server.cluster.join import SECONDS_AFTER_REJECTION, SECONDS_BETWEEN_REPORTS, SILENCE_SECONDS, ClusterJoin
from hraft.server.cluster.join_client import JoinClient, JoinResponse


class _Member:
    """The member n1, which runs at new:1. The leader answers its reports with `answers`, and then accepts them."""

    node_id = "n1"
    raft_address = "new:1"
    removal = None

    def __init__(self, *answers: Exception) -> None:
        self.configuration = Configuration({"n0": "old:0", "n1": "old:1"})
        self.answers = list(answers)
        self.reports_count = 0
        self.suggested = {}

    def status(self) -> Any:
        return self

    def leader(self) -> LeaderHint:
        return LeaderHint("n0", "old:0", None)

    def join(self, node_id: str, address: str, empty_log: bool, learner: bool | None) -> Deferred[None]:
        self.reports_count += 1
        if self.answers:
            return fail(self.answers.pop(0))
        self.configuration = self.configuration.with_learner(node_id, address)
        return succeed(None)


class AddressTests(SynchronousTestCase):
    def keep_known(self, *answers: Exception) -> tuple[Any, Clock]:
        member, clock = _Member(*answers), Clock()
        keeping = Deferred.fromCoroutine(ClusterJoin(clock, member, None, False).keep_address_known())  # type: ignore[arg-type]
        self.addCleanup(keeping.addErrback, lambda _: None)
        self.addCleanup(keeping.cancel)
        return member, clock

    def test_a_rejected_address_is_reported_again(self) -> None:
        """The reason may be gone later."""
        member, clock = self.keep_known(ChangeRefused("not now"))
        clock.advance(SECONDS_AFTER_REJECTION)
        self.assertEqual("new:1", member.configuration.members["n1"])

    def test_an_address_that_was_taken_away_is_reported_again(self) -> None:
        """Another member that moves gets it by mistake if its report is older."""
        member, clock = self.keep_known()
        self.assertEqual("new:1", member.configuration.members["n1"])
        clock.advance(SECONDS_BETWEEN_REPORTS)
        self.assertEqual(1, member.reports_count)
        member.configuration = member.configuration.with_learner("n0", "new:1")
        clock.advance(SECONDS_BETWEEN_REPORTS)
        self.assertEqual("new:1", member.configuration.members["n1"])


class _MemberWithoutLeader(_Member):
    cluster_id = "ours"
    has_empty_log = False

    def leader(self):
        return None

    def when_member(self, as_learner):
        return succeed(None)

    def suggest_address(self, node_id, address):
        self.suggested[node_id] = address

    def unreachable_voters(self):
        return {}


class UnknownLeaderTests(SynchronousTestCase):
    def wait(self, member, has_join=True):
        """Wait for a leader, while the node at --join refuses each report. Return the reports and the log."""
        clock, reports = Clock(), []
        voters = [{"id": "n2", "address": "old:2"}, {"id": "n1", "address": "old:1"}]

        def ask(target, path, request):
            if path == "/join":
                reports.append(request)
                return succeed(JoinResponse(403, {"detail": "only for admins"}))
            return succeed(JoinResponse(200, {"cluster_id": "ours", "me": voters[0], "leader": voters[0], "voters": voters}))

        client = JoinClient(clock, ask, (Address("n0", 11000),), "n1", "new:1") if has_join else None
        with capturedLogs() as events:
            waiting = Deferred.fromCoroutine(ClusterJoin(clock, member, client, False).wait_for_known_leader())
            clock.pump([SILENCE_SECONDS / 10] * 11)
        self.assertNoResult(waiting)
        return reports, "\n".join(map(formatEvent, events))

    def test_the_addresses_from_the_nodes_at_join_are_tried(self):
        member = _MemberWithoutLeader()
        self.wait(member)
        self.assertEqual("old:2", member.suggested.get("n2"))

    def test_a_refused_report_is_logged_once_and_retried(self):
        reports, log = self.wait(_MemberWithoutLeader())
        self.assertGreater(len(reports), 1)
        self.assertEqual(1, log.count("403 only for admins"))

    def test_a_node_without_a_log_does_not_claim_to_have_one(self):
        member = _MemberWithoutLeader()
        member.has_empty_log = True
        self.assertEqual([], self.wait(member)[0])

    def test_only_a_moved_node_asks_for_the_option_join(self):
        member = _MemberWithoutLeader()
        self.assertIn("start this node with --join", self.wait(member, has_join=False)[1])
        member.raft_address = "old:1"
        self.assertNotIn("--join", self.wait(member, has_join=False)[1])

    def test_a_moved_node_names_unreachable_voters_and_asks_for_the_option_join_once(self):
        member = _MemberWithoutLeader()
        member.unreachable_voters = lambda: {"n2": "old:2"}
        _, log = self.wait(member, has_join=False)
        self.assertIn("no connection to n2 at old:2: start the other members", log)
        self.assertEqual(1, log.count("--join "))

    def test_a_moved_node_whose_reports_are_refused_asks_for_the_option_join_auth(self):
        self.assertIn("--join-auth", self.wait(_MemberWithoutLeader())[1])
