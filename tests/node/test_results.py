"""A command has the same result on each node, whether the leader sends it or the follower computes it."""

from __future__ import annotations

import json

import msgspec
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from hraft import limits
from hraft.errors import OutcomeUnknown
from hraft.node import results
from hraft.node.proposals import Applied
from hraft.node.results import OwnResults
from hraft.peers.interface import ForwardedResult, ForwardProposal
from hraft.raft.codec import new_entry
from hraft.raft.types import EntryKind
from hraft.simulation.machine.network import Faults
from tests.node.results_cases import CHANGED, EXACT, ResultCase
from tests.support.node_clusters import Outcome


class ResultTests(ResultCase):
    def test_each_node_returns_the_same(self) -> None:
        for name, result in {**EXACT, **CHANGED}.items():
            for member in self.cluster.running():
                applied = self.cluster.wait_for(member.service.submit(json.dumps(name).encode())).value
                self.assertEqual(repr(result), repr(applied.result))

    def test_the_leader_warns_once(self) -> None:
        with capturedLogs() as events:
            for name in (*EXACT, *CHANGED):
                self.finished(self.submit(name))
        [warning] = [formatEvent(event) for event in events if "JSON" in formatEvent(event)]
        self.assertIn("(dict)", warning)

    def test_equal_commands_get_their_own_results(self) -> None:
        """Responses and entries arrive in any order, and the state machine changes the set that it has returned."""
        self.cluster.network.faults = Faults(delay_seconds=(0.001, 0.05))
        outcomes = []
        for _ in range(8):
            outcomes.append(self.submit("indexes"))
            self.leader.service.submit(b'"indexes"')
            self.cluster.run(0.01)
        applied = [self.finished(outcome).value for outcome in outcomes]
        self.assertEqual([each.index for each in applied], [max(each.result) for each in applied])
        own_results = self.follower.service._runtime.applier.own_results
        self.assertEqual(({}, 0), (own_results.commands, len(own_results)))

    def test_the_result_outlasts_a_leader_that_dies_after_responding(self) -> None:
        outcome = self.submit("keys")
        self.until_committed()
        self.leader.crash()
        self.assertEqual({1: b"x"}, self.finished(outcome, 5).value.result)

    def test_a_follower_that_cannot_apply_the_command_does_not_repeat_it(self) -> None:
        self.lag()
        outcome = self.finished(self.submit("keys"), limits.READ_TIMEOUT_SECONDS + 0.1)
        self.assertIsInstance(outcome.error, OutcomeUnknown)
        self.assertIn("committed as entry", str(outcome.error))
        self.assertEqual(1, len(self.leader.service.state_machine.indexes))

    def test_a_follower_that_stops_ends_the_wait(self) -> None:
        self.lag()
        outcome = self.submit("keys")
        self.until_committed()
        self.follower.service.stopService()
        self.assertIsInstance(self.finished(outcome).error, OutcomeUnknown)

    def test_a_follower_of_an_earlier_release_gets_json_or_an_error(self) -> None:
        def forwarded(command: bytes) -> Outcome:
            return self.cluster.wait_for(self.leader.transport.receive_request(self.follower.node_id, ForwardProposal(command)))

        response = forwarded(b'"keys"').value
        self.assertEqual(ForwardedResult(response.index, b'{"1":"eA=="}'), response)
        self.assertIsInstance(forwarded(b'"error"').error, OutcomeUnknown)


class OwnResultsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.results = OwnResults()

    def apply(self, index: int, command: bytes = b"1") -> None:
        self.results.applied(new_entry(index, 1, EntryKind.COMMAND, command), index)

    def test_results_of_other_commands_are_not_kept(self) -> None:
        self.results.expect(b"1", 0)
        self.apply(1, b"2")
        self.assertEqual(0, len(self.results))

    def test_results_before_the_oldest_request_are_dropped(self) -> None:
        """Other nodes may submit an equal command all the time, while this one always has a request."""
        first = self.results.expect(b"1", 0)
        self.apply(1)
        self.results.expect(b"1", 1)
        self.apply(2)
        self.results.forget(first)
        self.assertRaises(OutcomeUnknown, self.results.take, 1)
        self.assertEqual(2, self.results.take(2))

    def test_their_number_is_limited(self) -> None:
        self.patch(results, "KEPT_RESULTS_COUNT", 3)
        self.results.expect(b"1", 0)
        for index in range(1, 10):
            self.apply(index)
        self.assertEqual(3, len(self.results))


def test_a_kept_result_does_not_change_with_the_state_machine():
    own, items = OwnResults(), [0]
    own.expect(b"1", 0)
    own.applied(new_entry(1, 1, EntryKind.COMMAND, b"1"), (1, {"items": items}))
    items.append(1)
    assert (1, {"items": [0]}) == own.take(1)


def test_only_the_first_results_are_encoded_for_the_warning():
    encoded = []
    codec = results.ResultCodec(lambda result: encoded.append(result) or msgspec.json.encode(result), msgspec.json.decode, None)
    for index in range(10):
        codec.check(Applied(index, "x" * (results.CHECKED_BYTES // 2)))
    assert 2 == len(encoded)
