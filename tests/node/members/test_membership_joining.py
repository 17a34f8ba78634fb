"""Taking nodes in: dialled back first, learner next, voter when it has caught up."""

from typing import Any

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from hraft import limits
from hraft.errors import ChangeRefused, NotLeader, PeerUnreachable, WrongPeer
from hraft.member_names import later_id
from hraft.peers.interface import ForwardJoin, JoinOutcome, MemberChange, PeerIdentity, Receivers
from hraft.raft.types import AppendEntries, AppendEntriesResponse, Envelope
from hraft.storage.files import MemoryFileSystem
from hraft.storage.storage import Storage
from tests.support.node_clusters import CLUSTER_ID, ELECTION_TIMEOUT_SECONDS, Cluster, Member, Outcome


class JoiningCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = Cluster().bootstrap(2)
        self.node0, self.node1 = self.cluster.members.values()

    def newcomer(self, node_id: str = "node2") -> Member:
        member = self.cluster.member(node_id)
        member.start()
        return member

    def finished(self, outcome: Outcome, within_seconds: float = 30.0) -> Outcome:
        self.cluster.run_until(lambda: outcome.is_over, "an answer", within_seconds)
        return outcome

    def voters(self) -> list[str]:
        return list(self.cluster.the_leader().service.status().configuration.voters)


class JoiningTests(JoiningCase):
    """A node that could harm the quorum cannot join, and joining twice is harmless."""

    def test_a_leader_that_stops_while_it_dials_back_refuses_for_now(self) -> None:
        """The transport cancels its attempts when it stops. That does not show that a member has left its old address."""
        before = self.node0.service.status().configuration
        for request in (
            ForwardJoin("node2", "new:1"),
            ForwardJoin("node1", "moved:1"),
            ForwardJoin(later_id("node1", 7), "new:1"),
        ):
            dialling: Deferred[PeerIdentity] = Deferred()
            answers = {"moved:1": succeed(self.node1.transport.identity)}
            self.patch(self.node0.transport, "dial_back", lambda address, at=answers, other=dialling: at.get(address, other))
            joining = self.node0.transport.receive_request("node1", request)
            dialling.cancel()
            self.assertTrue(self.failureResultOf(joining, ChangeRefused).value.temporary)
        self.assertEqual(before, self.node0.service.status().configuration)

    @pytest.mark.scenario("M7")
    def test_learner_first_then_voter(self) -> None:
        """A voter that has nothing yet would hold up every commit until it had caught up."""
        self.cluster.write_many(500)
        newcomer = self.newcomer()
        self.cluster.network.lets_pass = lambda envelope: (
            envelope.to != "node2" or not isinstance(envelope.message, AppendEntries) or not envelope.message.entries
        )
        outcome = self.cluster.join(newcomer)
        self.cluster.run(1.0)
        configuration = self.node0.service.status().configuration
        self.assertEqual((["node0", "node1"], ["node2"]), (list(configuration.voters), list(configuration.learners)))
        self.assertFalse(outcome.is_over)
        self.cluster.network.lets_pass = lambda envelope: True
        self.assertEqual(JoinOutcome("voter"), self.finished(outcome).value)
        self.assertEqual(["node0", "node1", "node2"], self.voters())

    def test_a_follower_forwards_a_join(self) -> None:
        """A joining node does not need the address of the leader."""
        outcome = self.finished(self.cluster.join(self.newcomer(), by=self.node1))
        self.assertEqual(JoinOutcome("voter"), outcome.value)

    @pytest.mark.scenario("C6")
    def test_a_join_is_not_forwarded_twice(self) -> None:
        """A follower that is asked by a peer says so, and the peer asks again where it should."""
        request = ForwardJoin("node2", self.newcomer().address, True)
        outcome = Outcome(self.node1.transport.receive_request("node0", request))
        self.assertIsInstance(outcome.error, NotLeader)

    @pytest.mark.scenario("M20")
    def test_joining_is_idempotent(self) -> None:
        """At once, side by side, and again after it is done: the same answer, one configuration."""
        newcomer = self.newcomer()
        outcomes = [self.cluster.join(newcomer), self.cluster.join(newcomer, by=self.node1)]
        self.assertEqual([JoinOutcome("voter")] * 2, [self.finished(outcome).value for outcome in outcomes])
        last_index = self.cluster.the_leader().service.status().last.index
        again = self.finished(self.cluster.join(newcomer, empty_log=None))
        self.assertEqual(JoinOutcome("voter"), again.value)
        self.assertEqual(last_index, self.cluster.the_leader().service.status().last.index)

    def test_concurrent_joins_wait_for_each_other(self) -> None:
        """Raft allows one change at a time. The second join waits and is not refused."""
        outcomes = [self.cluster.join(self.newcomer(f"node{number}")) for number in (2, 3, 4)]
        self.assertEqual([JoinOutcome("voter")] * 3, [self.finished(outcome).value for outcome in outcomes])
        self.assertEqual(5, len(self.voters()))

    @pytest.mark.scenario("D19")
    def test_a_wiped_disk_is_refused(self) -> None:
        """It forgot whom it voted for and what it acknowledged: under its old id it could undo both."""
        self.finished(self.cluster.join(self.newcomer()))
        self.cluster.settle()
        node2 = self.cluster.members["node2"]
        node2.crash()
        node2.storage = Storage(MemoryFileSystem(), "node", CLUSTER_ID, segment_bytes=1, padding_bytes=0)
        node2.start()
        outcome = self.finished(self.cluster.join(node2, by=self.node1, empty_log=node2.service.has_empty_log))
        assert isinstance(outcome.error, ChangeRefused)
        self.assertFalse(outcome.error.temporary)
        self.assertIn("wiped", str(outcome.error))
        self.cluster.run(3 * ELECTION_TIMEOUT_SECONDS)
        self.assertEqual(0, node2.service.status().last.index)

    @pytest.mark.scenario("D20", "M20")
    def test_a_late_answer_is_no_lost_disk(self) -> None:
        """A delayed response can make a follower look as if it had lost acknowledged entries, until its next response.

        So the join is only refused temporarily. A node that is refused permanently exits, and the cluster would lack a voter.
        """
        node2 = self.newcomer()
        self.finished(self.cluster.join(node2))
        self.cluster.settle()
        status = self.node0.service.status()
        late = AppendEntriesResponse(status.term, False, status.last.index, last_log_index=status.last.index - 1)
        self.node0.transport.receive(Envelope("node2", "node0", late))
        outcome = self.finished(self.cluster.join(node2, empty_log=False))
        assert isinstance(outcome.error, ChangeRefused)
        self.assertTrue(outcome.error.temporary)
        self.assertIn("hraft members replace node2", str(outcome.error))
        self.cluster.run(ELECTION_TIMEOUT_SECONDS)
        self.assertEqual(JoinOutcome("voter"), self.finished(self.cluster.join(node2, empty_log=False)).value)

    @pytest.mark.scenario("M8")
    def test_an_unreachable_address_is_refused(self) -> None:
        """A mistyped address costs nothing but an error."""
        outcome = self.finished(Outcome(self.node0.service.join("node2", "nowhere:12000", True)))
        self.assertIsInstance(outcome.error, PeerUnreachable)
        self.assertEqual(["node0", "node1"], self.voters())
        self.assertIsNone(self.cluster.write("a", "1").error)

    @pytest.mark.scenario("M13", "M14")
    def test_the_address_of_another_node_is_refused(self) -> None:
        """The address of another member, or of this leader itself, or of a node with another id."""
        self.newcomer("node7")
        for address in (self.node0.address, self.node1.address, "node7:12000"):
            outcome = self.finished(Outcome(self.node0.service.join("node2", address, True)))
            self.assertIsInstance(outcome.error, WrongPeer, address)

    @pytest.mark.scenario("M15")
    def test_a_node_of_another_cluster(self) -> None:
        """Two clusters must not grow into each other by a wrong address."""
        stranger = self.cluster.network.transport(PeerIdentity("c2", "node2", "node2:11000"), "node2:12000")
        nobody: Any = None
        stranger.start(Receivers(nobody, nobody, nobody))
        outcome = self.finished(Outcome(self.node0.service.join("node2", "node2:12000", True)))
        self.assertIsInstance(outcome.error, WrongPeer)

    @pytest.mark.scenario("M15")
    def test_the_leader_checks_the_identity_of_the_dialled_node(self) -> None:
        """The transport refuses strangers, and the leader does not rely on it."""
        found = PeerIdentity("c2", "node2", "node2:11000")
        self.node0.transport.dial_back = lambda address: succeed(found)  # type: ignore[method-assign]
        outcome = self.finished(Outcome(self.node0.service.join("node2", "node2:12000", True)))
        self.assertIsInstance(outcome.error, WrongPeer)

    @pytest.mark.scenario("M16")
    def test_a_second_node_under_the_same_id(self) -> None:
        """While the member answers at its own address, another place cannot be the same node: it would vote twice."""
        double = Member(self.cluster, "node1")
        double.address = "node1-again:12000"
        double.start()
        outcome = self.finished(Outcome(self.node0.service.join("node1", double.address)))
        assert isinstance(outcome.error, ChangeRefused)
        self.assertFalse(outcome.error.temporary)
        self.assertEqual("node1:12000", self.node0.service.status().configuration.voters["node1"])

    def test_a_member_that_moved(self) -> None:
        """With its data and to another address, when it is gone from the old one."""
        self.finished(self.cluster.join(self.newcomer()))
        self.cluster.settle()
        node2 = self.cluster.members["node2"]
        node2.crash()
        node2.address = "elsewhere:12000"
        node2.start()
        outcome = self.finished(self.cluster.join(node2, empty_log=node2.service.has_empty_log))
        self.assertEqual(JoinOutcome("voter"), outcome.value)
        self.cluster.settle()
        self.assertEqual("elsewhere:12000", self.node1.service.status().configuration.voters["node2"])

    def test_invalid_ids_and_addresses_are_refused(self) -> None:
        """They are refused with a reason, before dialling."""
        wrong_ids = [(node_id, "a:1") for node_id in ("", "x" * 257, "a\nb")]
        wrong_addresses = [("a", address) for address in ("", "nohost", ":1", "a b:1", "a:" + "1" * 600)]
        for node_id, address in wrong_ids + wrong_addresses:
            outcome = Outcome(self.node0.service.join(node_id, address))
            assert isinstance(outcome.error, ChangeRefused), (node_id, address)
            self.assertFalse(outcome.error.temporary)

    def test_the_leader_goes_while_a_node_joins(self) -> None:
        """The joining node gets an error and can retry, instead of waiting for ever."""
        newcomer = self.newcomer()
        outcome = self.cluster.join(newcomer)
        self.cluster.network.isolate("node0", self.cluster.members)
        self.finished(outcome, 3 * ELECTION_TIMEOUT_SECONDS)
        assert isinstance(outcome.error, ChangeRefused)
        self.assertTrue(outcome.error.temporary)

    @pytest.mark.scenario("M20")
    def test_before_there_is_a_cluster(self) -> None:
        """A node that has not joined cannot add members, and stays usable."""
        lonely = self.newcomer("node8")
        outcome = self.cluster.wait_for(lonely.service.join("node9", "node9:12000"))
        self.assertIsInstance(outcome.error, NotLeader)
        self.assertEqual(JoinOutcome("voter"), self.finished(self.cluster.join(lonely)).value)

    def test_when_member(self) -> None:
        """What the command line waits for before it says that the node has started."""
        newcomer = self.newcomer()
        member = Outcome(newcomer.service.when_member())
        self.cluster.run(1.0)
        self.assertEqual((False, True), (member.is_over, newcomer.service.has_empty_log))
        self.finished(self.cluster.join(newcomer))
        self.cluster.settle()
        self.assertEqual((1, None, False), (member.count, member.error, newcomer.service.has_empty_log))
        self.assertTrue(Outcome(newcomer.service.when_member()).is_over)

    def peers_of(self, member: Member) -> set[str]:
        return set(member.transport._peers)

    @pytest.mark.scenario("M6")
    def test_peers_are_those_of_the_configuration_in_force(self) -> None:
        """A log that is replayed names members of the past; they must not be spoken to."""
        told: list[dict[str, str]] = []
        self.finished(self.cluster.join(self.newcomer()))
        self.cluster.settle()
        self.assertEqual({"node1", "node2"}, self.peers_of(self.node0))
        self.cluster.the_leader().service._runtime.node.remove("node2")  # type: ignore[union-attr]
        self.cluster.run(1.0)
        self.assertEqual({"node1"}, self.peers_of(self.node0))
        self.cluster.members["node2"].crash()
        self.node1.crash()
        start = self.node1.start
        network_transport = self.cluster.network.transport

        def listening(identity: PeerIdentity, address: str) -> Any:
            transport = network_transport(identity, address)
            set_peers = transport.set_peers
            transport.set_peers = lambda addresses: (told.append(dict(addresses)), set_peers(addresses))[1]  # type: ignore[method-assign]
            return transport

        self.cluster.network.transport = listening  # type: ignore[method-assign]
        start()
        self.cluster.run(3.0)
        self.assertEqual([{"node0": "node0:12000"}], told)

    @pytest.mark.slow
    def test_a_learner_that_cannot_catch_up_in_time(self) -> None:
        """It is a member all the same, and is promoted later without being asked again."""
        newcomer = self.newcomer()
        self.cluster.network.cut("node2", "node0")
        joined = self.cluster.join(newcomer)
        self.assertIsInstance(self.finished(joined).error, PeerUnreachable)
        self.cluster.network.heal()
        joined = self.cluster.join(newcomer)
        self.cluster.run(0.001)
        newcomer.writer.hang()
        outcome = self.finished(joined, limits.JOIN_TIMEOUT_SECONDS + 1)
        self.assertEqual(JoinOutcome("learner"), outcome.value)
        newcomer.writer.resume()
        self.cluster.run_until(lambda: len(self.voters()) == 3, "promoted")

    @pytest.mark.slow
    def test_a_join_is_not_confirmed_before_it_is_committed(self) -> None:
        """A configuration that is appended but not committed can still be rolled back."""
        newcomer = self.newcomer()
        self.cluster.join(newcomer)
        self.cluster.run_until(lambda: len(self.voters()) == 3, "promoted")
        self.cluster.network.isolate("node0", self.cluster.members)
        self.assertFalse(self.node0.service.status().configuration_committed)
        again = self.cluster.join(newcomer, by=self.node0, empty_log=False)
        self.cluster.run(ELECTION_TIMEOUT_SECONDS / 2)
        self.assertFalse(again.is_over, again)


@pytest.mark.scenario("M16")
def test_a_lost_quorum_returns_with_a_new_address() -> None:
    """Two of three members are down, and one comes back elsewhere: the other answers it, and they are a majority."""
    cluster = Cluster().bootstrap(3)
    cluster.write("a", "1")
    _, node1, node2 = cluster.members.values()
    node2.crash()
    node1.crash()
    node1.address = "elsewhere:12000"
    node1.start()
    cluster.elect()
    assert cluster.write("b", "2").error is None


def test_all_members_return_with_new_addresses() -> None:
    """No address in the configuration is right. One node is given those of the others, and finds them."""
    cluster = Cluster().bootstrap(3)
    cluster.write("a", "1")
    for member in cluster.members.values():
        member.crash()
        member.address = f"new-{member.node_id}:12000"
        member.start()
    cluster.run(10 * ELECTION_TIMEOUT_SECONDS)
    assert cluster.leader() is None
    assert ["node1", "node2"] == list(cluster.members["node0"].service.unreachable_voters())
    for other in ("node1", "node2"):
        cluster.members["node0"].service.suggest_address(other, f"new-{other}:12000")
    cluster.elect()
    assert cluster.write("b", "2").error is None


@pytest.mark.scenario("M21")
def test_members_exchange_their_addresses() -> None:
    """As after a restart with DHCP. The leader can fail afterwards, because the others find each other."""
    cluster = Cluster().bootstrap(3)
    leader = cluster.the_leader()
    followers = cluster.followers()
    for member in followers:
        member.crash()
    first, second = followers
    first.address, second.address = second.address, first.address
    for member in followers:
        member.start()
    for member in followers:
        cluster.run_until(lambda member=member: member.service.leader() is not None, "contact with the leader")
        cluster.wait_for(member.service.join(member.node_id, member.address, False))
    assert {member.node_id: member.address for member in cluster.members.values()} == leader.service.status().configuration.voters
    cluster.settle()
    leader.crash()
    cluster.elect()
    assert cluster.write("b", "2").error is None


def test_a_member_finds_the_leader_whose_removal_was_rolled_back() -> None:
    """Only its own log still says so. It does not know that node as a peer, and the leader does not know its new address."""
    cluster = Cluster().bootstrap(5)
    old_leader = cluster.the_leader()
    member, new_leader, *others = cluster.followers()
    cluster.network.partition([old_leader.node_id, member.node_id], [new_leader.node_id, *(other.node_id for other in others)])
    old_leader.service.change_member(MemberChange.REMOVE, new_leader.node_id).addErrback(lambda _: None)
    cluster.run_until(lambda: new_leader.node_id in member.service.status().configuration.removed, "the removal arrives")
    cluster.run(0.1)  # It is saved.
    old_leader.crash()
    member.crash()
    cluster.elect()
    cluster.wait_for(new_leader.service.change_member(MemberChange.TRANSFER, new_leader.node_id))
    assert cluster.the_leader() is new_leader
    cluster.network.heal()
    member.address = "elsewhere:12000"
    member.start()
    cluster.run_until(lambda: member.service.leader() is not None, "contact with the leader")
    assert new_leader.node_id in member.service.status().configuration.voters


@pytest.mark.scenario("M16", "D19")
def test_a_new_node_with_the_id_of_a_member() -> None:
    """The advice is another id, and never to remove a healthy member, be it the leader or a follower."""
    cluster = Cluster().bootstrap(2)
    leader = cluster.the_leader()
    [follower] = cluster.followers()
    for member in (leader, follower):
        double = Member(cluster, member.node_id)
        double.address = f"{member.node_id}-again:12000"
        double.start()
        refused = cluster.wait_for(leader.service.join(double.node_id, double.address, True))
        assert isinstance(refused.error, ChangeRefused)
        assert not refused.error.temporary
        assert "start the new node with another --id" in str(refused.error)
        assert "remove" not in str(refused.error)
        double.crash()
    follower.crash()
    double = Member(cluster, follower.node_id)
    double.address = "elsewhere:12000"
    double.start()
    refused = cluster.wait_for(leader.service.join(double.node_id, double.address, True))
    assert "If this is a new node, start it with another --id" in str(refused.error)


@pytest.mark.scenario("M16")
def test_another_address_of_the_same_process() -> None:
    """A node that was known as localhost advertises its host name, and still answers at both: its address may change. A copy of
    the node, which answers at one of them, is rejected."""
    cluster = Cluster().bootstrap(2)
    leader = cluster.the_leader()
    [follower] = cluster.followers()
    dial_back = leader.transport.dial_back
    new_address = "host.example:12000"
    for processes, is_same in ((("p1", "p2"), False), ((None, None), False), (("p1", "p1"), True)):
        identities = {
            address: PeerIdentity(CLUSTER_ID, follower.node_id, "", process=process)
            for address, process in zip((follower.address, new_address), processes, strict=True)
        }
        leader.transport.dial_back = lambda address, known=identities: succeed(known[address])  # type: ignore[method-assign, misc]
        joined = cluster.wait_for(leader.service.join(follower.node_id, new_address, False))
        assert is_same == (joined.error is None), processes
    leader.transport.dial_back = dial_back  # type: ignore[method-assign]
    assert leader.service.status().configuration.voters[follower.node_id] == new_address


def test_the_own_address_of_a_leader() -> None:
    """Another leader must check it, if there can be one."""
    cluster = Cluster().bootstrap(1)
    node0 = cluster.members["node0"]
    node0.crash()
    node0.address = "second:12000"
    node0.start()
    cluster.elect()
    assert cluster.wait_for(node0.service.join("node0", "second:12000", False)).value == JoinOutcome("voter")
    newcomer = cluster.member("node1")
    newcomer.start()
    assert cluster.wait_for(node0.service.join("node1", newcomer.address, True)).error is None
    cluster.settle()
    node0.crash()
    node0.address = "third:12000"
    node0.start()
    leader = cluster.elect()
    if leader is not node0:
        cluster.wait_for(leader.service.change_member(MemberChange.TRANSFER, "node0"))
    refused = cluster.wait_for(node0.service.join("node0", "third:12000", False)).error
    assert isinstance(refused, ChangeRefused)
    assert refused.temporary
    assert node0.service.status().configuration.voters["node0"] == "second:12000"


@pytest.mark.slow
def test_a_replica_with_a_new_disk_is_fed_again() -> None:
    """A replica that joins again with an empty disk receives the log again, without a change of the leader."""
    cluster = Cluster().bootstrap(3)
    replica = cluster.member("replica")
    replica.start()
    join = cluster.the_leader().service.join
    assert JoinOutcome("learner") == cluster.wait_for(join("replica", replica.address, True, True)).value
    cluster.write("a", "1")
    cluster.settle()
    cluster.run(1.0)  # The leader knows what the replica has.
    replica.crash()
    replica.storage = Storage(MemoryFileSystem(), "node", CLUSTER_ID, segment_bytes=1, padding_bytes=0)
    replica.start()
    assert JoinOutcome("learner") == cluster.wait_for(join("replica", replica.address, True, True)).value
    cluster.run_until(lambda: replica.get("a") == "1", "the replica has the data")
