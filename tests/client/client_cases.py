"""A fake cluster with a client, and helpers that run coroutines while time advances."""

from collections import deque
from collections.abc import Coroutine
from random import Random
from typing import Any, TypeVar

from treq.client import HTTPClient
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from hraft.client.client import Client
from hraft.client.drivers.twisted import TwistedDriver
from tests.support.fake_cluster import FakeCluster, RequestBody

T = TypeVar("T")


def client_on(cluster: FakeCluster, endpoints: Any = None, **options: Any) -> Client:
    """Return a client of a fake cluster that tries the first node first. Its clock is that of the cluster."""
    http_client = HTTPClient(cluster, data_to_body_producer=RequestBody)
    driver = TwistedDriver(cluster.clock, http_client, seconds=cluster.clock.seconds, chance=Random(1).random)
    client = Client(driver, cluster.endpoints if endpoints is None else endpoints, **options)
    caller = client._caller
    caller.endpoints._order = caller.endpoints.urls
    caller.endpoints._written_at = deque(maxlen=1)  # It looks for the leader from its first write on.
    caller.scope.phase = 0.0
    caller.endpoint_check._ask_for_cluster = cluster.on_the_side(caller.endpoint_check._ask_for_cluster)
    caller.endpoint_check._ask_quietly = cluster.on_the_side(caller.endpoint_check._ask_quietly)
    caller.endpoint_check._ask_for_members = cluster.on_the_side(caller.endpoint_check._ask_for_members)
    client._caller.batches.batching_threshold = float("inf")  # Each fault of the cluster is for one request.
    return client


class ClientTestCase(SynchronousTestCase):
    """Three nodes, of which the first is the leader, and a client that tries the first node first."""

    def setUp(self) -> None:
        self.cluster = FakeCluster()
        self.client = self.new_client()

    def new_client(self, **options: Any) -> Client:
        return client_on(self.cluster, **options)

    def begin(self, call: Coroutine[Any, Any, T]) -> Deferred[T]:
        return Deferred.fromCoroutine(call)

    def done(self, call: Coroutine[Any, Any, T], seconds: float = 0.0) -> T:
        """Return the result of a coroutine, which must finish within so many seconds."""
        under_way = self.begin(call)
        self.cluster.advance(seconds)
        return self.successResultOf(under_way)

    def fails(self, kind: type[Exception], call: Coroutine[Any, Any, Any], seconds: float = 0.0) -> Any:
        """Return the error of a coroutine, which must fail within so many seconds."""
        under_way = self.begin(call)
        self.cluster.advance(seconds)
        return self.failureResultOf(under_way, kind).value

    def requests(self, method: str, path: str = "") -> list[Any]:
        """Return the requests of a kind that the nodes have received."""
        return [received for received in self.cluster.received if received.method == method and received.path.startswith(path)]
