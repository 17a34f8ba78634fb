"""The slow tests that belong to tests/http/test_site.py."""

from __future__ import annotations

import gc

import pytest

from hraft.kv.results import Written
from hraft.time_budget import REQUESTS_TURN_SECONDS
from tests.support.site_cases import SiteTestCase
from tests.support.web_doubles import FakeApplied, post


class DisconnectTests(SiteTestCase):
    @pytest.mark.scenario("C7")
    def test_a_client_that_hangs_up_ends_its_wait(self) -> None:
        """The pending request to the node is cancelled, and no error is logged."""
        self.node.at_once = False
        self.client.send(post(b'{"a":"b"}'))
        [asked] = self.node.asked
        self.assertFalse(asked.is_cancelled)
        self.client.hang_up()
        self.assertTrue(asked.is_cancelled)
        del asked
        self.node.asked.clear()
        gc.collect()  # A Deferred that failed unheard says so only when it goes.
        self.assertEqual([], self.flushLoggedErrors())

    def test_a_client_that_hangs_up_while_its_response_waits(self) -> None:
        """On a busy node, a response is sent in a later turn. If the client is gone by then, nothing is logged."""
        self.node.at_once = False
        self.client.send(post(b'{"a":"b"}'))
        scheduler = self.served.site.scheduler
        scheduler.spend(REQUESTS_TURN_SECONDS)
        self.node.asked[0].answer.callback(FakeApplied(1, Written(1, 1)))
        self.assertEqual(b"", self.client.received())
        self.client.hang_up()
        self.clock.advance(0)
        self.node.asked.clear()
        gc.collect()  # A Deferred logs its unhandled error when it is deleted.
        self.assertEqual([], self.flushLoggedErrors())


class QuietTests(SiteTestCase):
    def test_pipelined_requests(self) -> None:
        """Answered in order, all of them, however many came in one read."""
        self.client.send(post(b'{"a":"b"}') * 2_000)
        self.clock.advance(0)
        self.assertEqual(2_000, self.client.received().count(b"HTTP/1.1 200 OK"))
