"""What test_batches.py shares with its slow tests in tests/slow/edges/client/routing."""

import json

from twisted.internet.defer import Deferred

from tests.client.client_cases import client_on
from tests.support.fake_cluster import FakeCluster


class Program:
    """A client with an open session that batches concurrent calls, however few they are."""

    def __init__(self, **options):
        self.cluster = FakeCluster()
        self.cluster.clusters = dict.fromkeys(self.cluster.nodes, "a" * 32)
        self.client = client_on(self.cluster, **options)
        self.run([self.client.put("first", "1")])
        self.client._caller.batches.batching_threshold = 0
        self.cluster.received.clear()

    def run(self, calls, seconds=0.0):
        """Begin calls at once, and return their results or errors."""
        running = [Deferred.fromCoroutine(call).addErrback(lambda failure: failure.value) for call in calls]
        self.cluster.clock.advance(0)
        self.cluster.advance(seconds, 0.05)
        return [each.result if each.called else None for each in running]

    def count(self, calls_count, seconds=0.0):
        return sorted(self.run([self.client.increment("n") for _ in range(calls_count)], seconds))

    def batches(self):
        """Return the method and the path of each part of each batch."""
        bodies = (json.loads(each.body)["requests"] for each in self.cluster.received if each.path == "/v1/batch")
        return [[(part["method"], part["path"]) for part in parts] for parts in bodies]

    def for_batches(self, fault):
        self.cluster.faults.extend([lambda received: fault(received) if received.path == "/v1/batch" else None] * 1000)
