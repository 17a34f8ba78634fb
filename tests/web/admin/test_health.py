"""/livez and /readyz for orchestrators and load balancers, also before a node has a cluster; and alarms over HTTP."""

import gc

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraft.auth.logins import Logins
from hraft.errors import DiskFull, NodeRemoved
from hraft.http.site import HttpSite
from hraft.node.health import STATE_DIFFERS, Alarm, Check
from hraft.raft.types import Configuration
from hraft.server.cluster.bootstrap import Bootstrap, DiscoveryReply
from hraft.web.guard import Guard, Hosts
from hraft.web.startup import StartupApi
from tests.support.manual_thread import ManualThread
from tests.support.users_doubles import EVERYBODY, USERS, at_once
from tests.support.web_doubles import Client, WireTestCase, get

WELL = (Check("leader", True, "node1"), Check("disk", True))
ILL = (Check("leader", True, "node1"), Check("quorum", False, "1 of 3 voters\nwere heard"))


class HealthTests(WireTestCase):
    def test_the_checks_of_etcd_are_answered(self) -> None:
        self.node.checks = (*ILL, Check("running", True), Check("state", True))
        names = ("linearizable_read", "serializable_read", "data_corruption")
        self.assertEqual([503, 200, 200], [self.ask("GET", f"/readyz/{name}").status for name in names])
        self.node.checks = (Check("ping", True),)
        self.assertEqual(200, self.ask("GET", "/livez/serializable_read").status)

    def test_excluding_linearizable_read_ignores_the_checks_that_need_a_leader(self) -> None:
        without_leader = (Check("leader", False), Check("quorum", False), Check("applied", False))
        self.node.checks = (*without_leader, Check("disk", True))
        self.assertEqual(200, self.ask("GET", "/readyz?exclude=linearizable_read").status)
        self.node.checks = (*without_leader, Check("disk", False))
        self.assertEqual(503, self.ask("GET", "/readyz?exclude=linearizable_read").status)

    def test_the_other_checks_of_etcd_can_be_excluded_without_a_warning(self) -> None:
        self.node.checks = (Check("running", True), Check("state", False))
        reply = self.ask("GET", "/readyz?verbose&exclude=data_corruption,serializable_read,non_learner")
        self.assertEqual(b"[+] running excluded: ok\n[+] state excluded: ok\nreadyz check passed\n", reply.body)

    def test_non_learner_passes_only_on_a_voter(self) -> None:
        self.node.checks = WELL
        self.assertEqual(200, self.ask("GET", "/readyz/non_learner").status)
        self.node.configuration = Configuration(voters={"node1": "host1:12001"}, learners={"node0": "host0:12000"})
        reply = self.ask("GET", "/readyz/non_learner")
        self.assertEqual(503, reply.status)
        self.assertIn(b"[-] non_learner failed: this node is not a voter\n", reply.body)
        self.assertEqual(200, self.ask("GET", "/readyz").status)

    def test_a_healthy_node_passes_all_checks(self) -> None:
        """Two letters, which is what Kubernetes' own servers say."""
        self.node.checks = WELL
        for path in ("/livez", "/readyz"):
            reply = self.ask("GET", path)
            self.assertEqual((200, b"ok\n"), (reply.status, reply.body))
            self.assertEqual("text/plain; charset=utf-8", reply.headers["content-type"])
            self.assertEqual("no-store", reply.headers["cache-control"])

    def test_verbose_lists_each_check(self) -> None:
        """A line for each check, with what was found."""
        self.node.checks = WELL
        reply = self.ask("GET", "/readyz?verbose")
        self.assertEqual((200, b"[+] leader ok: node1\n[+] disk ok\nreadyz check passed\n"), (reply.status, reply.body))

    def test_a_failure_includes_its_reason(self) -> None:
        """Also without `verbose`, for the log of a probe. A reason is always one line."""
        self.node.checks = ILL
        reply = self.ask("GET", "/readyz")
        words = b"[+] leader ok: node1\n[-] quorum failed: 1 of 3 voters were heard\nreadyz check failed\n"
        self.assertEqual((503, words), (reply.status, reply.body))
        self.assertEqual(503, self.ask("GET", "/livez").status)

    def test_one_check_alone(self) -> None:
        """For a probe, or an alert, that is about one thing. Other failures do not count."""
        self.node.checks = ILL
        self.assertEqual((200, b"ok\n"), (lambda reply: (reply.status, reply.body))(self.ask("GET", "/readyz/leader")))
        reply = self.ask("GET", "/readyz/leader?verbose")
        self.assertEqual(b"[+] leader ok: node1\nreadyz/leader check passed\n", reply.body)
        reply = self.ask("GET", "/livez/%71uorum")
        self.assertEqual(503, reply.status)
        self.assertIn(b"[-] quorum failed: 1 of 3 voters were heard\n", reply.body)
        reply = self.ask("GET", "/readyz/etcd")
        self.assertEqual(404, reply.status)
        self.assertEqual("unknown check 'etcd'; available: leader, quorum", reply.json()["detail"])
        self.assertEqual(400, self.ask("GET", "/readyz/leader?exclude=leader").status)

    def test_checks_can_be_excluded(self) -> None:
        """One by one or between commas, as Kubernetes and etcd have it; what fails and counts is still reported."""
        self.node.checks = (*ILL, Check("disk", False, "it has 3 MiB left"))
        for query in ("exclude=quorum&exclude=disk", "exclude=quorum,disk", "exclude=disk%2Cquorum"):
            self.assertEqual((200, b"ok\n"), (lambda reply: (reply.status, reply.body))(self.ask("GET", f"/readyz?{query}")))
        reply = self.ask("GET", "/readyz?exclude=quorum")
        words = b"[+] leader ok: node1\n[+] quorum excluded: ok\n[-] disk failed: it has 3 MiB left\nreadyz check failed\n"
        self.assertEqual((503, words), (reply.status, reply.body))

    def test_excluding_an_unknown_check_does_not_fail(self) -> None:
        """One probe asks nodes of several releases; a misspelt name excludes nothing, and is reported."""
        self.node.checks = WELL
        self.assertEqual(200, self.ask("GET", "/readyz?exclude=lead").status)
        reply = self.ask("GET", "/readyz?exclude=lead&verbose")
        words = b"[+] leader ok: node1\n[+] disk ok\nwarn: unknown check 'lead' to exclude\nreadyz check passed\n"
        self.assertEqual((200, words), (reply.status, reply.body))

    def test_a_removed_node_is_still_live(self) -> None:
        """Otherwise a probe of one check of /livez would restart it again and again."""
        self.node.checks = WELL
        self.node.removal = NodeRemoved(7)
        self.assertEqual(200, self.ask("GET", "/livez/disk").status)

    def test_head_works_and_other_methods_and_parameters_are_refused(self) -> None:
        """A probe may ask for the status alone; writes are refused; and a parameter that means nothing is refused."""
        self.node.checks = ILL
        self.assertEqual((503, b""), (lambda reply: (reply.status, reply.body))(self.ask("HEAD", "/readyz")))
        self.assertEqual(405, self.ask("POST", "/livez", b"").status)
        self.assertEqual(400, self.ask("GET", "/readyz?verbos").status)


class WaitingTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.api = StartupApi({"host1:11000": "connection refused"})
        self.api.guard = Guard(Hosts())

    def ask(self, path: str, *headers: str) -> bytes:
        clock = Clock()
        client = Client(HttpSite(self.api, clock))
        client.send(get(path, *headers))
        clock.advance(0)
        return client.received()

    def test_a_node_without_a_cluster(self) -> None:
        """It lives, or it would be killed while it waits for the others; and no client should be sent to it."""
        self.assertRegex(self.ask("/livez"), rb"^HTTP/1.1 200 OK\r\n(.+\r\n)+\r\nok\n$")
        reason = rb"\[-\] member failed: this node has not joined its cluster yet; it keeps trying\nreadyz check failed\n$"
        self.assertRegex(self.ask("/readyz?verbose"), rb"^HTTP/1.1 503 Service Unavailable\r\n(.+\r\n)+\r\n" + reason)
        self.assertRegex(self.ask("/livez/ping"), rb"^HTTP/1.1 200 OK\r\n(.+\r\n)+\r\nok\n$")
        for path in ("/readyz/leader", "/readyz?exclude=member"):
            self.assertRegex(self.ask(path), rb"^HTTP/1.1 503 Service Unavailable\r\n(.+\r\n)+\r\n" + reason)
        self.assertRegex(self.ask("/v1/kv/a"), rb"^HTTP/1.1 503 .*(.+\r\n)+\r\n\{.*\"joining\"")

    def test_clients_of_etcd_use_another_node(self) -> None:
        """Patroni stops PostgreSQL on errors without this code."""
        self.assertIn(b'"grpc_code":14', self.ask("/v3/lease/keepalive"))

    def test_a_node_that_has_found_its_cluster_does_not_wait_for_a_new_one(self) -> None:
        """Two of three disks are lost, so the cluster has no leader."""
        self.api.discovery = bootstrap = Bootstrap("node1", "life", 3)
        bootstrap.evaluate([DiscoveryReply("node0", "", is_member=True), bootstrap.reply(), None])
        expected = b"this node has found the cluster at --join, but cannot join it yet: host1:11000: connection refused"
        self.assertIn(expected, self.ask("/v1/status"))

    def test_the_dashboard_shows_the_reason(self) -> None:
        """It lists the nodes at --join and their last responses, but not for clients that the guard rejects."""
        self.assertIn(b"<title>hraft</title>", self.ask("/"))
        self.assertIn(b'"join_answers":{"host1:11000":"connection refused"}', self.ask("/v1/status"))
        self.api.discovery = Bootstrap("node1", "life", 3)
        self.assertIn(b"waiting to start a new cluster: no node has replied yet", self.ask("/v1/status"))
        for path in ("/", "/v1/status"):
            self.assertIn(b'"code":"foreign_origin"', self.ask(path, "Origin: http://evil.example"))
        self.api.guard = Guard(Hosts(), Logins(USERS, at_once, Clock().seconds))
        for path in ("/", "/v1/status"):
            reply = self.ask(path)
            self.assertRegex(reply, rb"^HTTP/1.1 401 (.+\r\n)+WWW-Authenticate: Basic")
            self.assertNotIn(b"host1", reply)

    def test_a_client_that_hangs_up_while_its_password_is_hashed(self) -> None:
        """Nothing is logged."""
        thread, clock = ManualThread(), Clock()
        self.api.guard = Guard(Hosts(), Logins(USERS, thread, clock.seconds))
        client = Client(HttpSite(self.api, clock))
        client.send(get("/", f"Authorization: {EVERYBODY['admin']}"))
        client.hang_up()
        self.assertEqual(1, thread.work())
        gc.collect()  # A Deferred logs its unhandled error when it is deleted.
        self.assertEqual([], self.flushLoggedErrors())


class AlarmTests(WireTestCase):
    def test_alarms_are_listed(self) -> None:
        """With who has it, since when, and what to do: in the view of the cluster and in the node's own status."""
        self.assertEqual([], self.answered(200, "GET", "/v1/cluster")["alarms"])
        self.node.alarms.activate(Alarm(STATE_DIFFERS, ("node2",), "they differ", index=7, hashes={"node0": "a", "node2": "b"}))
        told = self.answered(200, "GET", "/v1/cluster")["alarms"]
        self.assertEqual(told, self.answered(200, "GET", "/v1/status")["alarms"])
        [alarm] = told
        advice = alarm.pop("advice")
        self.assertIn("replace", advice)
        self.assertEqual(
            {
                "kind": "state_differs",
                "members": ["node2"],
                "detail": "they differ",
                "age_seconds": 0,
                "index": 7,
                "hashes": {"node0": "a", "node2": "b"},
            },
            alarm,
        )

    def test_a_full_disk_returns_507(self) -> None:
        """507 and not 503: repeating it at once, or elsewhere, does not help; and it was certainly not done."""
        self.node.at_once = False
        self.send("PUT", "/v1/kv/a", b"1")
        self.node.asked[-1].answer.errback(DiskFull("the disk of node0 has 3 MiB left"))
        problem = self.reply()
        self.assertEqual((507, "disk_full", "not done"), (problem.status, problem.json()["code"], problem.json()["outcome"]))
