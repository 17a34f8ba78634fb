"""Wrong responses to writes must be detected."""

from types import SimpleNamespace
from typing import Any
from unittest import TestCase

import pytest
from twisted.internet.defer import fail, succeed

from hraft.errors import NotLeader
from hraft.kv.results import NotDone, Written
from hraft.node import Applied
from hraft.raft.codec import new_entry
from hraft.raft.types import EntryKind
from hraft.simulation.checks.checked_world import CheckedWorld
from hraft.simulation.machine.trace import Violation
from hraft.simulation.machine.world_config import draw_shape
from tests.worlds.nodes.acknowledged_writes import AcknowledgedWrites, ClientWrite

pytestmark = pytest.mark.integration


class AcknowledgedWritesTests(TestCase):
    def setUp(self) -> None:
        self.world = CheckedWorld(draw_shape(1))
        self.writes = AcknowledgedWrites(self.world)

    def commit(self, index: int, command: bytes, result: Any = None) -> None:
        entry = new_entry(index, 1, EntryKind.COMMAND, command)
        self.world.committed_log.commit(entry, 1)
        self.world.committed_log.applied("a", index, command, result)
        self.writes.committed(entry)

    def respond(self, write: ClientWrite, response: Any) -> None:
        """Send a write to a node that returns this response, and run the checks."""
        node: Any = SimpleNamespace(service=SimpleNamespace(submit=lambda command: response))
        self.writes.submit(write, node).addErrback(lambda failure: None)
        self.world.run(0.0)

    def retried(self, results: list[Any]) -> None:
        """Commit a retried write once for each of these results, and return the last one to its client."""
        write = self.writes.begin("c", b"1", is_repeatable=True)
        for index, result in enumerate(results, start=1):
            if index > 1:
                self.writes.retry(write)
            self.commit(index, b"1", result)
        self.respond(write, succeed(Applied(len(results), results[-1])))

    def test_retried_write_returns_its_first_result(self) -> None:
        """Another revision means that the write was executed twice. A write whose session has expired may be refused."""
        self.retried([Written(7, 1), Written(7, 1)])
        self.assertEqual(1, self.world.marks.counts["a repeated write returned its first result"])
        self.setUp()
        self.retried([Written(7, 1), NotDone("session_expired", "")])
        self.setUp()
        with self.assertRaisesRegex(Violation, "a write returns its first result"):
            self.retried([Written(7, 1), Written(8, 1)])

    def test_more_commits_than_attempts_are_detected(self) -> None:
        """A write is committed once for each attempt at most."""
        write = self.writes.begin("c", b"1", is_repeatable=True)
        self.commit(1, b"1")
        self.writes.retry(write)
        self.commit(2, b"1")
        with self.assertRaisesRegex(Violation, "a write was done twice"):
            self.commit(3, b"1")

    def test_committed_command_of_no_client_is_detected(self) -> None:
        """Only clients write."""
        with self.assertRaisesRegex(Violation, "no client has sent"):
            self.commit(1, b"1")

    def test_rejected_write_that_is_committed_is_detected(self) -> None:
        """In either order."""
        self.respond(self.writes.begin("c", b"1"), fail(NotLeader(None)))
        self.commit(1, b"1")
        self.assertIn("a rejected write was committed", str(self.world.violation))
        self.setUp()
        write = self.writes.begin("c", b"1")
        self.commit(1, b"1")
        with self.assertRaisesRegex(Violation, "a rejected write was committed"):
            self.respond(write, fail(NotLeader(None)))

    def test_acknowledged_write_that_is_not_committed_is_detected(self) -> None:
        """It must be at the index in the response."""
        with self.assertRaisesRegex(Violation, "acknowledged but not committed"):
            self.respond(self.writes.begin("c", b"1"), succeed(Applied(1, None)))
