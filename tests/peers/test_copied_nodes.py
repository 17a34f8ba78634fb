"""Two processes with the data of one node: only one of them is a peer, and the other one learns that it is a copy."""

from typing import Any

import pytest

from hraft import __version__
from hraft.peers.connection import PEER_IDLE_TIMEOUT_SECONDS
from hraft.peers.interface import PeerIdentity
from hraft.raft.types import AppendEntriesResponse, Envelope, PreVote, RequestVote, RequestVoteResponse, TimeoutNow
from tests.support.fake_network import Node, PeersTestCase, connect_raw_peer, hello_bytes

COPY = "copy:1"


class CopiedNodeTests(PeersTestCase):
    """n1 is a member, and so is n2, which listens at n2:1."""

    def setUp(self) -> None:
        super().setUp()
        self.member = self.network.node("n1")
        self.member.transport.set_peers({"n2": "n2:1"})
        self.original = self.start("original", 7, "n2:1")

    def start(self, process: str, start: int | None, address: str, is_held: bool = False, is_active: bool = True) -> Node:
        """Start a process with the data of n2. An active one acknowledges an entry, if it is connected."""
        node = Node(self.network, PeerIdentity("c1", "n2", f"{process}:80", process=process, start=start, release=__version__))
        self.network.nodes.append(node)
        self.network.listening[address] = node.transport.factory
        if is_held:
            node.transport.hold()
        node.transport.start(node.receivers)
        node.transport.set_peers({"n1": "n1:1", "n3": "n3:1"})
        self.network.advance(1)
        if is_active and node.transport.is_connected("n1"):
            self.send(node, AppendEntriesResponse(1, True, 5, 6))
        return node

    def send(self, node: Node, message: Any, to: str = "n1") -> None:
        node.transport.send(Envelope("n2", to, message))
        self.network.flush()

    def stop(self, node: Node) -> None:
        node.transport.stop()
        self.network.advance(1)

    def cut_power(self) -> None:
        """End the original. Its connections stay open at the member."""
        for connection in self.network.connections:
            connection.vanish()
        for end in list(self.original.transport._connections_of("n1")):
            end.connectionLost()
        self.original.transport.stop()
        del self.network.listening["n2:1"]

    def assert_peer(self, node: Node) -> None:
        """n1 exchanges messages with this process as n2, and names its address to clients."""
        before = len(node.messages)
        self.member.transport.send(Envelope("n1", "n2", TimeoutNow(1)))
        self.network.flush()
        self.assertEqual(before + 1, len(node.messages))
        self.assertEqual(node.transport.identity.http_address, self.member.transport.http_address("n2"))

    @pytest.mark.scenario("M16")
    def test_a_copy_is_refused_while_the_original_runs(self) -> None:
        """It learns that it is a copy, and where the original serves clients."""
        copy = self.start("copy", 8, COPY)
        self.assert_peer(self.original)
        self.assertEqual([], copy.copied)
        self.network.advance(PEER_IDLE_TIMEOUT_SECONDS + 2)
        self.assertEqual("node 'n2' is running already, and serves HTTP at original:80", copy.copied[0])
        self.assert_peer(self.original)
        self.assertEqual([], self.original.copied)

    def test_an_older_copy_is_refused_while_the_original_is_down(self) -> None:
        """The members remember the last start of each peer."""
        self.stop(self.original)
        for start in (6, 7):
            copy = self.start("copy", start, COPY)
            self.assertIn("old copy", copy.copied[0])
            self.stop(copy)
        again = self.start("again", 8, "n2:1")
        self.assert_peer(again)
        self.assertEqual([], again.copied)

    def test_a_copy_without_a_start_counter_is_refused_for_good(self) -> None:
        """It does not end, and would take the place of the original while that restarts."""
        copy = self.start("copy", None, COPY)
        self.network.advance(PEER_IDLE_TIMEOUT_SECONDS + 2)
        self.stop(self.original)
        self.network.advance(5)
        self.assertFalse(self.member.transport.is_connected("n2"))
        again = self.start("again", 8, "n2:1")
        self.assert_peer(again)
        self.assertEqual([], copy.messages)

    def test_a_node_restarts_before_its_old_connection_is_lost(self) -> None:
        """Its machine lost the power, for example. It is accepted as soon as the silence shows that."""
        self.cut_power()
        again = self.start("again", 8, "new:1")
        self.assertFalse(again.transport.is_connected("n1"))
        self.network.advance(PEER_IDLE_TIMEOUT_SECONDS + 1)
        self.assert_peer(again)
        self.assertEqual([], again.copied)

    def test_data_that_is_only_sent_proves_no_second_process(self) -> None:
        """The kernel accepts large messages for a machine that has lost its power."""
        self.cut_power()
        old = list(self.member.transport._connections_of("n2"))
        again = self.start("again", 8, "new:1")
        for _ in range(5):
            for each in old:
                each.resumeProducing()
            self.network.advance(1)
        self.assertEqual([True, True], [each.is_open for each in old])
        self.network.advance(PEER_IDLE_TIMEOUT_SECONDS + 2)
        self.assertEqual([], again.copied)
        self.assert_peer(again)

    def test_the_original_returns_after_a_passive_copy(self) -> None:
        """The copy lacked entries, so it has acknowledged none. From then on, the copy is the old one."""
        self.stop(self.original)
        copy = self.start("copy", 8, "n2:1", is_active=False)
        for message in (
            AppendEntriesResponse(1, False, 5),
            AppendEntriesResponse(1, True, 0),
            PreVote(2, 1, 1),
            RequestVoteResponse(2, False),
        ):
            self.send(copy, message)
        self.stop(copy)
        again = self.start("again", 8, "n2:1")
        self.assertEqual([], again.copied)
        self.assert_peer(again)
        self.stop(again)
        self.assertIn("old copy", self.start("copy again", 8, COPY).copied[0])

    def test_the_original_waits_for_a_passive_copy(self) -> None:
        """It is not certain which of them is the copy, whether a member or the process at the own address reports it."""
        self.stop(self.original)
        for start, is_held in ((8, False), (9, True)):
            copy = self.start(f"copy{start}", start, "n2:1", is_active=False)
            again = self.start(f"again{start}", start, "new:1", is_held=is_held)
            if is_held:
                again.transport.begin("n2:1")
            self.network.advance(10 * PEER_IDLE_TIMEOUT_SECONDS)
            self.assertEqual(([], [], False), (again.copied, copy.copied, again.transport.is_connected("n1")))
            self.stop(copy)
            self.network.advance(2)
            self.assert_peer(again)
            self.stop(again)

    def test_a_waiting_process_ends_when_the_other_one_is_active(self) -> None:
        """And one that is stopped meanwhile does nothing more."""
        self.stop(self.original)
        again = self.start("again", 8, "n2:1", is_active=False)
        copies = [self.start(f"copy{number}", 8, f"copy:{number}", is_held=True) for number in range(2)]
        for copy in copies:
            copy.transport.begin("n2:1")
        self.network.advance(2)
        self.stop(copies[1])
        self.send(again, AppendEntriesResponse(1, True, 5, 6))
        self.network.advance(2)
        self.assertEqual([["node 'n2' runs at n2:1"], []], [copy.copied for copy in copies])

    def test_no_other_directory_follows_one_that_has_voted(self) -> None:
        """Or has acknowledged entries. Also at a member that did not get that message: the other one may be down by then."""
        other = self.network.node("n3")
        other.transport.set_peers({"n2": "n2:1"})
        self.stop(self.original)
        for start, promise in enumerate(
            (RequestVoteResponse(2, True), RequestVote(2, 1, 1), AppendEntriesResponse(2, True, 5, 6)), 8
        ):
            first = self.start(f"first{start}", start, "n2:1", is_active=False)
            self.send(first, promise, to="n3")
            self.stop(first)
            second = self.start(f"second{start}", start, "n2:1")
            self.assertFalse(self.member.transport.is_connected("n2"), promise)
            self.assertIn("old copy", second.copied[0])
            self.stop(second)

    def test_a_process_becomes_active_during_its_handshake(self) -> None:
        """Its hello says that it is passive."""
        self.stop(self.original)
        del self.network.listening["n2:1"]
        first = Node(self.network, PeerIdentity("c1", "n2", "first:80", process="first", start=8, release=__version__))
        first.transport.start(first.receivers)
        first.transport.set_peers({"n1": "n1:1"})
        self.send(first, RequestVote(2, 1, 1))
        self.stop(first)
        self.assertIn("old copy", self.start("second", 8, COPY).copied[0])

    def test_a_node_that_has_moved_is_accepted(self) -> None:
        self.stop(self.original)
        del self.network.listening["n2:1"]
        for process, start in (("moved", 8), ("in memory", None), ("moved again", 9)):
            moved = self.start(process, start, COPY)
            self.assert_peer(moved)
            self.assertEqual([], moved.copied)
            self.stop(moved)

    def test_the_process_at_the_address_of_the_node_is_preferred(self) -> None:
        """A copy may connect first after the restart of a member."""
        self.stop(self.original)
        copy = self.start("copy", None, COPY)
        self.assert_peer(copy)
        again = self.start("again", 8, "n2:1")
        self.network.advance(1)
        self.assert_peer(again)
        self.network.advance(PEER_IDLE_TIMEOUT_SECONDS + 2)
        self.assertEqual([], again.copied)

    def test_a_copy_finds_the_original_before_it_connects_to_a_member(self) -> None:
        dialled_count = self.network.dialled.count("n1:1")
        copy = self.start("copy", 8, COPY, is_held=True)
        copy.transport.begin("n2:1")
        self.network.advance(1)
        self.assertEqual(["node 'n2' runs at n2:1"], copy.copied)
        self.assertEqual(dialled_count, self.network.dialled.count("n1:1"))

    def test_a_node_begins_if_no_other_process_has_its_id(self) -> None:
        """Another node may have its old address, or none."""
        self.stop(self.original)
        self.network.silent.add("silent:1")
        for number, address in enumerate((None, "n1:1", "nowhere:1", "silent:1")):
            again = self.start(f"again{number}", 8 + number, "n2:1", is_held=True)
            self.assertFalse(self.member.transport.is_connected("n2"))
            again.transport.begin(address)
            self.network.advance(1)
            self.assert_peer(again)
            self.stop(again)


class ExchangedAddressTests(PeersTestCase):
    @pytest.mark.scenario("M21")
    def test_members_that_have_exchanged_their_addresses_find_each_other(self) -> None:
        """Without a leader, nobody corrects the configuration."""
        nodes = [self.network.node(f"n{number}") for number in range(3)]
        for number, node in enumerate(nodes):
            self.network.listening[f"n{(number + 1) % 3}:1"] = node.transport.factory
        for node in nodes:
            node.transport.set_peers({f"n{number}": f"n{number}:1" for number in range(3)})
        self.network.advance(3)
        for node in nodes:
            for other in nodes:
                self.assertTrue(node is other or node.transport.is_connected(other.transport.identity.node_id))


class WordsTests(PeersTestCase):
    """Released nodes look for these words in the error of a hello, and send nothing else to tell the cases apart."""

    def rejection(self, node: Node, **hello: str) -> str:
        stranger, _ = connect_raw_peer(self.network, node)
        stranger.write(hello_bytes(to="", **hello))
        self.network.flush()
        [box] = stranger.boxes
        self.assertEqual(b"WrongPeer", box[b"_error_code"])
        return box[b"_error_description"].decode()

    def test_the_words_for_the_same_id_never_change(self) -> None:
        same, passive = "both nodes have the id 'n1'", "; the process at this address has not taken part in the cluster yet"
        one, _ = self.network.pair()
        self.assertRegex(self.rejection(one, node_id="n1"), f"^{same}.*{passive}$")
        one.transport.send(Envelope("n1", "n2", RequestVoteResponse(2, True)))
        self.assertIn(same, self.rejection(one, node_id="n1"))
        self.assertNotIn(passive, self.rejection(one, node_id="n1"))

    def test_the_words_for_another_cluster_never_change(self) -> None:
        rejection = self.rejection(self.network.node("n1"), cluster_id="c2")
        self.assertIn("the node at this address does not belong to cluster", rejection)
