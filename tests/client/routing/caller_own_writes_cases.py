"""What test_caller_own_writes.py shares with its slow tests in tests/slow/edges/client/routing."""

from __future__ import annotations

import pytest

from hraft.client.errors import Refused
from hraft.client.routing.scope import CLIENT_REFUSED_SECONDS
from hraft.client.transactions import Get
from hraft.kv.commands import RaiseRevision, Set
from tests.client.client_cases import client_on
from tests.support.client_calls import outcome_of
from tests.support.fake_cluster import FakeCluster, Response

#: The names of related clusters have the same first half.
OLD, RECOVERED, RESTORED = ("a" * 16 + letter * 16 for letter in "abc")


UNRELATED = "d" * 32


REVISIONS = {OLD: 10, RECOVERED: 1_000_000, RESTORED: 2_000_000, UNRELATED: 10}


#: A call gives up a little later than CLIENT_REFUSED_SECONDS, because it pauses between its rounds.
SOON_SECONDS = 2 * CLIENT_REFUSED_SECONDS


class Network(FakeCluster):
    """Three addresses, and several clusters with stores of their own. In each store, the key `name` has the cluster's name."""

    def __init__(self):
        super().__init__()
        self.backends = {name: self._backend(name) for name in REVISIONS}
        #: For some addresses, a function that can replace the response to a request that names the right cluster.
        self.overrides = {}

    def _backend(self, name):
        backend = FakeCluster()
        backend.clock, backend.index = self.clock, REVISIONS[name]
        backend.clusters = dict.fromkeys(self.nodes, name)
        backend.apply(RaiseRevision(REVISIONS[name]))
        backend.apply(Set(b"name", name.encode()))
        return backend

    def place(self, *names):
        """Run a node of each of these clusters at the three addresses. None means that the address refuses connections."""
        before = self.clusters
        self.clusters = {url: name for url, name in zip(self.nodes, names, strict=True) if name}
        self.down = set(self.nodes) - set(self.clusters)
        for name, backend in self.backends.items():
            backend.leader = names.index(name) if name in names else 0
            for stream in list(backend.streams):
                if before.get(stream.node) != self.clusters.get(stream.node):
                    stream.end_now()

    def answer(self, received):
        name = self.clusters[received.node]
        is_for_this_cluster = received.headers.get("x-hraft-cluster", name) == name
        override = self.overrides.get(received.node)
        if override is not None and is_for_this_cluster and (response := override(received)):
            return response
        return self.backends[name].answer(received)

    def override(self, number, status, code, revision=None, only_if=lambda received: True):
        """Let a node respond with an error."""
        url = self.nodes[number]

        def respond(received):
            headers = {"X-Hraft-Cluster": self.clusters[url], "Retry-After": "1"}
            if revision is not None:
                headers["X-Hraft-Revision"] = str(revision)
            problem = {"code": code, "detail": code, "outcome": "not done"}
            return Response(status, problem, headers) if only_if(received) else None

        self.overrides[url] = respond

    def run(self, call, seconds=SOON_SECONDS):
        """Return the result or the error of a call, or None if it is still in progress."""
        return outcome_of(self, call, seconds)

    def name_for(self, client):
        """Return the name of the cluster that serves a read of the client, or the error."""
        found = self.run(client.get("name"))
        return getattr(found, "text", found)

    @property
    def old_entries_count(self):
        return self.backends[OLD].index


@pytest.fixture
def network():
    network = Network()
    network.place(RECOVERED, None, None)
    return network


def writer(network, endpoints=None, **options):
    """Return a client that has written to the cluster that runs now."""
    client = client_on(network, endpoints, **options)
    assert 1 == network.run(client.increment("counter"))
    return client


def assert_split_brain(error):
    assert isinstance(error, Refused), error
    assert "split_brain" == error.code


async def run_job(client):
    async with client.once("billing", "2027-01") as is_mine:
        return is_mine


CALLS = {
    "get": lambda client: client.get("name"),
    "stale get": lambda client: client.get("name", level="stale"),
    "missing key": lambda client: client.get("missing"),
    "get_many": lambda client: client.get_many(""),
    "put": lambda client: client.put("a", "1"),
    "unusual key": lambda client: client.put("a//b", "1"),
    "increment": lambda client: client.increment("counter"),
    "reading transaction": lambda client: client.txn([], [Get("name")]),
    "lease": lambda client: client.lease(),
    "renew": lambda client: client.renew(1),
    "watch": lambda client: client.watch("name").__aenter__(),
    "acquire": lambda client: client.lock("nightly").acquire(),
    "campaign": lambda client: client.elect("leader").campaign("me"),
    "once": run_job,
    "member": lambda client: client.remove_member("node1"),
}
