"""The simulated network."""

from random import Random
from typing import Any

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraft.errors import NotLeader, OutcomeUnknown, PeerUnreachable, WrongPeer
from hraft.peers.interface import (
    FORWARD_TIMEOUT_SECONDS,
    PEER_DIAL_TIMEOUT_SECONDS,
    ForwardJoin,
    ForwardProposal,
    ForwardReadIndex,
    PeerIdentity,
    Receivers,
)
from hraft.raft.types import Envelope, TimeoutNow
from hraft.simulation.machine.network import Faults, Network, SimulatedTransport

pytestmark = pytest.mark.integration


class End:
    """One transport, and what it has received."""

    def __init__(self, network: Network, node_id: str, cluster_id: str = "c1") -> None:
        self.node_id = node_id
        self.arrived: list[Any] = []
        self.answer: Deferred[Any] = succeed("yes")
        self.transport: SimulatedTransport = network.transport(PeerIdentity(cluster_id, node_id, f"{node_id}:80"), f"{node_id}:1")
        self.transport.start(Receivers(self.arrived.extend, self.arrived.append, self.asked))

    def asked(self, sender: str, request: object) -> Deferred[Any]:
        self.arrived.append((sender, request))
        return self.answer

    def send(self, to: str, term: int) -> None:
        self.transport.send(Envelope(self.node_id, to, TimeoutNow(term)))

    @property
    def terms(self) -> list[int]:
        return [envelope.message.term for envelope in self.arrived]


class NetworkTests(SynchronousTestCase):
    """Messages, requests and partitions."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.network = Network(self.clock, Random(1))
        self.a, self.b = End(self.network, "a"), End(self.network, "b")
        self.a.transport.set_peers({"b": "b:1"})

    def ask(self, request: Any) -> Deferred[Any]:
        return self.a.transport.call("b", request)

    def test_messages_with_equal_delays_keep_their_order(self) -> None:
        """Messages with equal delays arrive in order."""
        for term in (1, 2, 3):
            self.a.send("b", term)
        self.assertEqual([], self.b.terms)
        self.clock.advance(0.001)
        self.assertEqual([1, 2, 3], self.b.terms)
        self.assertEqual("a:80", self.b.transport.http_address("a"))

    def test_peer_that_can_dial_is_reachable(self) -> None:
        """A node can send to a peer that can dial it. Without any address, the message is lost."""
        self.b.send("a", 1)
        self.clock.advance(0.001)
        self.assertEqual([1], self.a.terms)
        self.a.transport.set_peers({})
        self.b.send("a", 2)
        self.clock.advance(0.001)
        self.assertEqual([1], self.a.terms)

    def test_wrong_node_at_the_address(self) -> None:
        """A message never reaches another node at the same address."""
        self.a.transport.set_peers({"c": "b:1"})
        self.a.send("c", 1)
        self.clock.advance(0.001)
        self.assertEqual([], self.b.terms)

    def test_cuts_are_one_way_and_catch_what_is_on_its_way(self) -> None:
        """A cut link loses messages in one direction, also those in transit."""
        self.a.send("b", 1)
        self.network.cut("a", "b")
        self.b.send("a", 2)
        self.clock.advance(0.001)
        self.assertEqual(([], [2]), (self.b.terms, self.a.terms))
        self.network.heal()
        self.a.send("b", 3)
        self.clock.advance(0.001)
        self.assertEqual([3], self.b.terms)

    def test_partition_cuts_links_between_groups(self) -> None:
        """A partition cuts the links between groups, but not within them."""
        self.network.partition(["a"], ["b", "c"])
        cut = [self.network.is_cut(*pair) for pair in (("a", "b"), ("c", "a"), ("b", "c"))]
        self.assertEqual([True, True, False], cut)

    def test_same_seed_gives_the_same_message_faults(self) -> None:
        """The same seed loses, duplicates and reorders the same messages."""

        def run(seed: int) -> list[int]:
            clock = Clock()
            faults = Faults(loss_chance=0.2, duplicate_chance=0.2, delay_seconds=(0.001, 0.1))
            network = Network(clock, Random(seed), faults)
            a, b = End(network, "a"), End(network, "b")
            a.transport.set_peers({"b": "b:1"})
            for term in range(1, 101):
                a.send("b", term)
            clock.pump([0.001] * 200)
            return b.terms

        terms = run(1)
        self.assertEqual(terms, run(1))
        self.assertNotEqual(terms, run(2))
        self.assertLess(len(set(terms)), 100)
        self.assertGreater(len(terms), len(set(terms)))
        self.assertNotEqual(sorted(terms), terms)

    def test_messages_to_a_crashed_process_are_lost(self) -> None:
        """A new process at the same address does not receive the messages for the old one."""
        self.a.send("b", 1)
        self.b.transport.crash()
        reborn = End(self.network, "b")
        self.clock.advance(0.001)
        self.assertEqual(([], []), (self.b.terms, reborn.terms))
        self.assertRaises(ValueError, End, self.network, "b")

    def test_requests_return_results_and_errors(self) -> None:
        """Results and errors of requests are returned to the sender."""
        asked = self.ask(ForwardReadIndex())
        self.clock.pump([0.001, 0.001])
        self.assertEqual("yes", self.successResultOf(asked))
        self.b.answer = Deferred()
        failed = self.ask(ForwardReadIndex())
        self.b.answer.errback(NotLeader("c"))
        self.clock.pump([0.001, 0.001])
        self.assertEqual("c", self.failureResultOf(failed, NotLeader).value.leader_id)
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_request_without_a_connection_fails_at_once(self) -> None:
        """Without a connection, the request was certainly not sent."""
        self.failureResultOf(self.a.transport.call("c", ForwardReadIndex()), PeerUnreachable)
        self.network.cut("a", "b")
        self.failureResultOf(self.ask(ForwardReadIndex()), PeerUnreachable)

    def test_lost_response_means_an_unknown_outcome(self) -> None:
        """If a response is lost, the request may have been executed."""
        self.b.answer = Deferred()
        questions = [self.ask(request) for request in (ForwardProposal(b"1", 1), ForwardReadIndex(), ForwardJoin("c", "c:1"))]
        self.clock.advance(0.001)
        self.network.cut("b", "a")
        self.b.answer.callback("too late")
        self.clock.advance(FORWARD_TIMEOUT_SECONDS)
        for question in questions:
            self.failureResultOf(question, OutcomeUnknown)
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_requests_fail_when_the_transport_stops(self) -> None:
        """Requests fail when the transport stops, except for cancelled ones."""
        self.b.answer = Deferred()
        question, given_up = self.ask(ForwardProposal(b"1", 1)), self.ask(ForwardProposal(b"2", 1))
        given_up.addErrback(lambda _: None)
        given_up.cancel()
        self.successResultOf(self.a.transport.stop())
        self.failureResultOf(question, OutcomeUnknown)
        self.clock.advance(0.001)
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_dial_back_returns_the_identity_or_the_reason(self) -> None:
        """Dialling back finds a node, nothing, another cluster, or a cut link."""
        self.assertEqual("b", self.successResultOf(self.a.transport.dial_back("b:1")).node_id)
        self.failureResultOf(self.a.transport.dial_back("nobody:1"), PeerUnreachable)
        End(self.network, "s", cluster_id="c2")
        self.failureResultOf(self.a.transport.dial_back("s:1"), WrongPeer)
        self.network.cut("b", "a")
        dialling = self.a.transport.dial_back("b:1")
        self.assertNoResult(dialling)
        self.clock.advance(PEER_DIAL_TIMEOUT_SECONDS)
        self.failureResultOf(dialling, PeerUnreachable)
