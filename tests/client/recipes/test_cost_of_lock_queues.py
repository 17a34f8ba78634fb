"""What a long queue for a lock costs."""

import json

import pytest

from tests.support.fake_cluster import Stream
from tests.support.lock_queues import QueueTestCase

pytestmark = pytest.mark.long


class CostTests(QueueTestCase):
    def cost(self, action):
        """Return the requests, log entries and received bytes of an action. Each number counts as one byte."""
        received, answer, send = [], self.cluster.answer, Stream.send
        requests_count, index = len(self.cluster.received), self.cluster.index

        def answered(request):
            response = answer(request)
            received.append(response.body)
            return response

        self.cluster.answer = answered
        patch = self.patch(Stream, "send", lambda it, line: (received.append(json.dumps(line).encode()), send(it, line)))
        action()
        patch.restore()
        del self.cluster.answer
        size_bytes = len(b"".join(received).translate(None, b"0123456789"))
        return len(self.cluster.received) - requests_count, self.cluster.index - index, size_bytes

    def costs(self, waiters_count, limit):
        """Return the costs of joining at the end, and of three hand-overs."""
        self.setUp()
        locks = self.queue(limit + waiters_count, limit)
        joined = self.cost(lambda: self.queue(1, limit))
        handed = [self.cost(lambda lock=lock: self.done(lock.release())) for lock in locks[:3]]
        self.assertEqual(list(range(3, 3 + limit)), self.holders(locks))
        return joined, handed

    def test_a_hand_over_costs_the_same_with_10_and_1000_waiters(self):
        """Each waiter that reads the whole queue makes its cost quadratic."""
        for limit in (1, 3):
            (_, few), (joined, some), (joined_late, many) = (self.costs(count, limit) for count in (10, 100, 1000))
            self.assertEqual([each[:2] for each in few], [each[:2] for each in many])
            self.assertEqual(joined[:2], joined_late[:2])
            for (*_, few_bytes), (*_, many_bytes) in zip([*few, *some, joined], [*many, *many, joined_late], strict=True):
                self.assertLess(many_bytes, few_bytes * 1.05)  # Ids of leases can have more letters.

    def test_the_message_of_a_waiter_does_not_read_the_queue(self):
        """All waiters say after a second who holds the lock."""
        self.queue(100)
        requests_count, entries_count, size_bytes = self.cost(lambda: self.cluster.advance(2))
        self.assertEqual((99, 0), (requests_count, entries_count))
        self.assertLess(size_bytes, 99 * 3000)
