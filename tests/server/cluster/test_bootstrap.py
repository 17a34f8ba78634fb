"""Nodes that are started with --bootstrap-expect form one cluster, and never two."""

from collections import deque
from collections.abc import Awaitable, Iterator
from dataclasses import dataclass, replace
from itertools import permutations
from random import Random
from typing import Any
from unittest import TestCase

import msgspec
import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import ConnectingCancelledError
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraft.net.addresses import Address
from hraft.server.cluster.bootstrap import Bootstrap, Decision, DiscoveryReply
from hraft.server.cluster.join_client import SECONDS_BETWEEN_ROUNDS, Ask, JoinClient, JoinResponse

IDS = ("a", "b", "c", "d")


@dataclass(frozen=True)
class Place:
    """One address of the model: its process, if it runs; the answers of its present round; and what its disk has."""

    node_id: str
    lives_count: int = 0
    #: What a process remembers, as `Founding` has it; None: it is down.
    memory: tuple[object, ...] | None = None
    heard: tuple[DiscoveryReply | None, ...] = ()
    #: The cluster of which it is a member, by the number of the bootstrap.
    cluster: int | None = None

    def bootstrap(self, expected_count: int) -> Bootstrap:
        bootstrap = Bootstrap(self.node_id, f"{self.node_id}.{self.lives_count}", expected_count)
        if self.memory:
            bootstrap._sees, bootstrap._founder, bootstrap._has_founded = self.memory  # type: ignore[assignment]
        return bootstrap

    def view(self, expected_count: int) -> DiscoveryReply | None:
        if self.memory is None:
            return None
        if self.cluster is not None:
            return DiscoveryReply(self.node_id, "", is_member=True)
        return self.bootstrap(expected_count).reply()


NOTHING = ((), None, False)


@dataclass(frozen=True)
class Model:
    """All places, and how many clusters were ever founded. `targets[n]` are the addresses that the node at `n` asks."""

    places: tuple[Place, ...]
    expected_count: int
    founded_count: int = 0
    crashes_left: int = 0

    def with_place(self, number: int, place: Place) -> Model:
        return replace(self, places=(*self.places[:number], place, *self.places[number + 1 :]))

    def started(self, number: int) -> Model:
        place = self.places[number]
        return self.with_place(number, replace(place, memory=NOTHING, heard=(), lives_count=place.lives_count + 1))

    def crashed(self, number: int) -> Model:
        model = self.with_place(number, replace(self.places[number], memory=None, heard=()))
        return replace(model, crashes_left=self.crashes_left - 1)

    def asked(self, number: int, is_lost: bool = False) -> Model:
        """Let a node ask the next address of its round. After the last address, it evaluates the answers."""
        place = self.places[number]
        heard = (*place.heard, None if is_lost else self.places[len(place.heard)].view(self.expected_count))
        if len(heard) < self.expected_count:
            return self.with_place(number, replace(place, heard=heard))
        bootstrap = place.bootstrap(self.expected_count)
        verdict = bootstrap.evaluate(heard)
        memory = (bootstrap._sees, bootstrap._founder, bootstrap._has_founded)
        after = replace(place, heard=(), memory=memory)
        if verdict is Decision.BOOTSTRAP:
            founded = self.with_place(number, replace(after, cluster=self.founded_count))
            return replace(founded, founded_count=self.founded_count + 1)
        clusters = [other.cluster for other in self.places if other.cluster is not None and other.memory is not None]
        if verdict is Decision.JOIN and clusters:
            return self.with_place(number, replace(after, cluster=clusters[0]))
        return self.with_place(number, after)

    def steps(self) -> Iterator[Model]:
        for number, place in enumerate(self.places):
            if place.memory is None:
                yield self.started(number)
                continue
            if self.crashes_left:
                yield self.crashed(number)
            if place.cluster is None:
                yield self.asked(number)


def model(count: int, crashes_count: int) -> Model:
    return Model(tuple(Place(node_id) for node_id in IDS[:count]), count, crashes_left=crashes_count)


class ModelTests(TestCase):
    @pytest.mark.scenario("M20")
    def test_every_order_of_two_nodes_and_four_crashes(self) -> None:
        """All that can happen, exhaustively: each question and answer, each start, and a crash at any moment."""
        first = model(2, 4)
        seen, waiting, founded = {first}, deque([first]), 0
        while waiting:
            for after in waiting.popleft().steps():
                self.assertLessEqual(after.founded_count, 1, after)
                founded += after.founded_count
                if after not in seen:
                    seen.add(after)
                    waiting.append(after)
        self.assertGreater(founded, 0)
        self.assertGreater(len(seen), 1000)

    @pytest.mark.scenario("M20")
    def test_three_and_four_nodes_in_any_order(self) -> None:
        """Seeded walks with crashes, lost answers, and nodes that come back under another id while they have no cluster."""
        founded_count = 0
        for seed in range(300):
            draw = Random(seed)
            now = model(draw.choice((3, 4)), draw.randrange(6))
            for _ in range(400):
                number = draw.randrange(len(now.places))
                place = now.places[number]
                if place.memory is None:
                    if place.cluster is None and draw.random() < 0.3:
                        now = now.with_place(number, replace(place, node_id=f"{draw.choice('xyzabc')}{number}"))
                    now = now.started(number)
                elif now.crashes_left and draw.random() < 0.03:
                    now = now.crashed(number)
                elif place.cluster is None:
                    now = now.asked(number, is_lost=draw.random() < 0.02)
                self.assertLessEqual(now.founded_count, 1, (seed, now))
            founded_count += now.founded_count
        self.assertGreater(founded_count, 150)

    def test_nodes_form_one_cluster_in_any_order(self) -> None:
        """Started in any order and asked in turn, three nodes are soon members of one cluster."""
        for order in permutations(range(3)):
            now = model(3, 0)
            for number in order:
                now = now.started(number)
                for _ in range(3):
                    now = now.asked(number)
            for _ in range(30):
                for number in order:
                    if now.places[number].cluster is None:
                        now = now.asked(number)
            self.assertEqual([0, 0, 0], [place.cluster for place in now.places], order)


class BootstrapTests(TestCase):
    """Node a of three, asked by hand."""

    def setUp(self) -> None:
        self.bootstrap = Bootstrap("a", "1", 3)

    def hear(self, *others: DiscoveryReply | None) -> Decision:
        return self.bootstrap.evaluate((self.bootstrap.reply(), *others))

    def view(self, node_id: str, *sees: str, **more: object) -> DiscoveryReply:
        return msgspec.structs.replace(DiscoveryReply(node_id, "1", expected_count=3, sees=sees), **more)  # type: ignore[arg-type]

    def test_lowest_id_creates_the_cluster_when_all_are_connected(self) -> None:
        """And says so from then on."""
        self.assertIs(Decision.WAIT, self.hear(self.view("b"), None))
        self.assertEqual("2 of 3 nodes respond: a, b", self.bootstrap.reason)
        self.assertIs(Decision.WAIT, self.hear(self.view("b"), self.view("c", "a", "b", "c")))
        self.assertEqual("these nodes do not see all the others yet: b", self.bootstrap.reason)
        self.assertEqual(("a", "b", "c"), self.bootstrap.reply().sees)
        self.assertIs(Decision.BOOTSTRAP, self.hear(self.view("b", "a", "b", "c"), self.view("c", "a", "b", "c")))
        self.assertTrue(self.bootstrap.reply().is_member)

    def test_other_nodes_wait(self) -> None:
        """Also when all nodes agree."""
        bootstrap = Bootstrap("b", "1", 3)
        others = (self.view("a", "a", "b", "c"), self.view("c", "a", "b", "c"))
        self.assertIs(Decision.WAIT, bootstrap.evaluate((bootstrap.reply(), *others)))
        self.assertIs(Decision.WAIT, bootstrap.evaluate((bootstrap.reply(), *others)))
        self.assertEqual("waiting for a to start the cluster", bootstrap.reason)

    def test_existing_cluster_is_joined(self) -> None:
        """Also if other nodes are missing."""
        self.assertIs(Decision.JOIN, self.hear(None, DiscoveryReply("z", "", is_member=True)))

    def test_node_that_accepted_another_founder_never_creates_a_cluster(self) -> None:
        """The other node may have created the cluster, and be down."""
        bootstrap = Bootstrap("b", "1", 3)
        bootstrap.evaluate((bootstrap.reply(), self.view("a"), self.view("c")))
        sees = ("b", "c", "d")
        others = (self.view("c", *sees), self.view("d", *sees))
        self.assertIs(Decision.WAIT, bootstrap.evaluate((bootstrap.reply(), *others)))
        self.assertEqual((), bootstrap.reply().sees)
        self.assertIn("a was selected to start the cluster before", bootstrap.reason)

    def test_different_command_lines_are_rejected(self) -> None:
        """The error says how; no cluster is created."""
        cases = {
            "the addresses in --join do not include this node": (self.view("a", life="2"), self.view("b"), self.view("c")),
            "two of the addresses in --join belong to the same node": (
                self.bootstrap.reply(),
                self.bootstrap.reply(),
                self.view("b"),
            ),
            "two nodes have the same id": (self.bootstrap.reply(), self.view("a", life="2"), self.view("b")),
            "b were not started with --bootstrap-expect 3": (
                self.bootstrap.reply(),
                self.view("b", expected_count=5),
                self.view("c"),
            ),
        }
        for reason, answers in cases.items():
            with self.subTest(reason):
                self.assertIs(Decision.WAIT, self.bootstrap.evaluate(answers))
                self.assertIn(reason, self.bootstrap.reason)


TARGETS = Address("a", 1), Address("b", 1)


def _not_connected(deferred: Deferred[JoinResponse]) -> None:
    """Fail the request as Twisted does when a connection attempt is cancelled."""
    deferred.errback(ConnectingCancelledError(("b", 1)))


class DiscoveryTests(SynchronousTestCase):
    """Node a of two; b answers what the test says, or nothing."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.bootstrap = Bootstrap("a", "1", 2)
        self.answer: JoinResponse | None = None
        self.asked_count = 0
        self.is_wanted = True

    def ask(self, target: Address, path: str, request: dict[str, Any] | None) -> Awaitable[JoinResponse]:
        self.asked_count += 1
        return Deferred(_not_connected) if self.answer is None else succeed(self.answer)

    def discovered(self, ask: Ask) -> Deferred[Decision]:
        return Deferred.fromCoroutine(JoinClient(self.clock, ask, TARGETS, "a", "a:2").discover(self.bootstrap))

    def test_member_that_rejects_the_host_name_has_a_cluster(self) -> None:
        """Its response to the join request then ends the start with the reason."""
        self.answer = JoinResponse(403, {"code": "host_not_allowed", "detail": "host name 'b' is not allowed"})
        self.assertIs(Decision.JOIN, self.successResultOf(self.discovered(self.ask)))

    @pytest.mark.scenario("M20")
    def test_proxy_of_a_stopped_node_has_no_cluster(self) -> None:
        """Otherwise this node would try to join through the proxy forever."""
        self.answer = JoinResponse(404, {})
        verdict = self.discovered(self.ask)
        self.assertNoResult(verdict)
        self.answer = JoinResponse(200, {"node_id": "b", "life": "", "is_member": True})
        self.clock.advance(SECONDS_BETWEEN_ROUNDS)
        self.assertIs(Decision.JOIN, self.successResultOf(verdict))
