"""The order in which the writes of one client get their serials, and the outcome of a write that has waited for one."""

from collections import Counter

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import deferLater

from hraft import OutcomeUnknown
from tests.client.client_cases import ClientTestCase

pytestmark = pytest.mark.slow


class OrderTests(ClientTestCase):
    def setUp(self):
        super().setUp()
        clock = self.cluster.clock
        self.cluster.faults.extend([lambda received: deferLater(clock, 0.125, self.cluster.answer, received)] * 5000)

    def test_a_new_write_does_not_pass_those_that_wait(self):
        """Otherwise the first 64 tasks that keep writing take all the room."""
        arrived = []

        async def write(name):
            while len(arrived) < 2000:
                arrived.append(name)
                await self.client.put("a", name)

        tasks = [self.begin(write(str(number))) for number in range(200)]
        self.cluster.advance(10, step=0.125)
        for task in tasks:
            self.successResultOf(task)
        served = sorted(self.requests("PUT"), key=lambda received: int(received.key.partition("/")[2]))
        self.assertEqual(arrived, [received.body.decode() for received in served])
        self.assertEqual({10}, set(Counter(arrived).values()))

    def test_a_write_that_is_cancelled_after_it_got_its_serial(self):
        """A serial that stays in progress stops the client after 64 further writes."""
        writes = [self.begin(self.client.put("a", "1")) for _ in range(65)]
        writes[0].addCallback(lambda _: writes[64].addErrback(lambda _: None).cancel())
        self.cluster.advance(1, step=0.125)
        self.assertEqual(64, len(self.requests("PUT")))
        for _ in range(65):
            self.done(self.client.put("a", "1"), seconds=0.5)


class OutcomeTests(ClientTestCase):
    def test_a_write_that_has_waited_for_its_session_can_be_in_doubt(self):
        """The first write opens the session, is executed, and never gets its response."""

        def lose_responses_to_writes(received):
            response = self.cluster.answer(received)
            if received.method == "PUT":
                return Deferred()
            return succeed(response)

        self.cluster.faults.extend([lose_responses_to_writes] * 100)
        self.fails(OutcomeUnknown, self.client.put("a", "1"), seconds=31)
        self.assertEqual(b"1", self.done(self.client.get("a")).value)
