"""What test_results.py shares with its slow tests in tests/slow/node."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable
from http import HTTPStatus
from typing import Any

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from hraft.raft.types import AppendEntries
from tests.support.node_clusters import EAGER, Cluster, Outcome

POLICY = msgspec.structs.replace(EAGER, entries_count=50)


EXACT = {"none": None, "number": 2**40, "nested": {"a": [1, 2.5, True, "é", {}]}}


CHANGED = {
    "keys": {1: b"x"},
    "tuple": [{"a": (1, 2)}],
    "set": {1},
    "infinite": float("inf"),
    "subclass": {"a": Counter("a")},
    "enum": [HTTPStatus.OK],
    "error": KeyError("JSON cannot encode this"),
    "surrogate": "\ud800",
}


class Machine:
    """Returns the result that a command names, or else its own set of all indexes."""

    def __init__(self, indexes: Iterable[int] = ()) -> None:
        self.indexes = set(indexes)

    def apply(self, index: int, command: bytes) -> Any:
        self.indexes.add(index)
        return {**EXACT, **CHANGED}.get(json.loads(command), self.indexes)

    def snapshot(self) -> list[bytes]:
        return [b"%d" % index for index in self.indexes]

    def restored(self, lines: Iterable[bytes]) -> Machine:
        return Machine(map(int, lines))


class ResultCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = Cluster(encode_result=msgspec.json.encode, decode_result=msgspec.json.decode, snapshot_policy=POLICY)
        for number in range(3):
            member = self.cluster.member(f"node{number}", state_machine=Machine())
            member.start(bootstrap=number == 0)
            self.cluster.elect()
            if number:
                self.cluster.wait_for(self.cluster.join(member).deferred)
        self.cluster.settle()
        self.leader, self.follower = self.cluster.the_leader(), self.cluster.followers()[0]

    def submit(self, name: str) -> Outcome:
        return Outcome(self.follower.service.submit(json.dumps(name).encode()))

    def finished(self, outcome: Outcome, within_seconds: float = 1.0) -> Outcome:
        self.cluster.run_until(lambda: outcome.is_over, "a result", within_seconds)
        return outcome

    def lag(self) -> None:
        """Let the follower receive no entries. The leader still answers its requests."""
        self.cluster.network.lets_pass = lambda envelope: (
            not (envelope.to == self.follower.node_id and isinstance(envelope.message, AppendEntries))
        )

    def until_committed(self) -> None:
        self.cluster.run_until(lambda: self.follower.service._runtime.forwarder.committed_index > 0, "the leader has responded")
