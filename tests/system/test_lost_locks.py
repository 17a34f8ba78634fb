"""After a restore into a directory or a recovery, the locks of the lost cluster have neither a valid token nor a new holder."""

import shutil

import pytest

from hraft import BlockingClient
from hraft.client.errors import LockTimeout, Unavailable
from tests.support.restores import Operator, open_gate

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("may_block")]


class Disaster:
    """A node, and a copy of its data from which `command` makes a new cluster."""

    def __init__(self, cluster, command):
        [self.node] = cluster.start(1)
        self._operator = Operator(cluster.folder, self.node)
        self._command = command
        self._copy = cluster.folder / "copy"

    def make_copy(self):
        if self._command == "restore":
            self._operator.run("backup", self._copy)
        else:  # This is the directory of a follower that then fell behind.
            self.node.terminate()
            shutil.copytree(self.node.directory, self._copy)
            self.node.start().wait_until_started()

    def start_from_copy(self):
        self.node.kill()
        self.node.directory = self.node.cluster.folder / "new"
        self._operator.run(self._command, self._copy, self.node.directory, "--raddr", self.node.raft_address)
        self.node.start().wait_until_started()


@pytest.fixture(params=["recover", "restore"])
def disaster(request, cluster):
    return Disaster(cluster, request.param)


def acquire(node, name):
    """Take a free lock as an etcd client does, and return the record of its key."""
    lease = node.ask("POST", "/v1/leases", {"ttl": 600}).json()["id"]
    key = f"{name}/{lease:x}"
    assert 200 == node.ask("PUT", f"/v1/kv/{key}?lease={lease}", b"").status
    return node.ask("GET", f"/v1/kv/{key}").json()


def can_write(node, held):
    """Return whether a write succeeds that is fenced with this record of a lock key."""
    comparison = {"key": held["key"], "target": "create_revision", "create_revision": held["create_revision"]}
    reply = node.ask("POST", "/v1/txn", {"compare": [comparison], "then": [{"put": {"key": "ledger", "value": "1"}}]})
    return reply.json()["succeeded"]


def test_the_token_of_an_earlier_holder_stays_invalid(disaster):
    node = disaster.node
    earlier = acquire(node, "job")
    disaster.make_copy()
    assert can_write(node, earlier)
    assert 200 == node.ask("DELETE", f"/v1/leases/{earlier['lease']}").status
    acquire(node, "job")
    assert not can_write(node, earlier)

    disaster.start_from_copy()
    assert not can_write(node, earlier)
    assert 404 == node.ask("POST", f"/v1/leases/{earlier['lease']}/keepalive").status
    # The last holder may still be working, so the lock stays closed for its time to live, which outlasts the gate.
    open_gate(node)
    with BlockingClient(node.http_address) as client, pytest.raises(LockTimeout), client.lock("job", timeout_seconds=0):
        pass


def test_a_lock_that_the_copy_lacks_is_not_granted_at_once(disaster):
    node = disaster.node
    node.set("ledger", "0")
    disaster.make_copy()
    last = acquire(node, "job")

    disaster.start_from_copy()
    with (
        BlockingClient(node.http_address, deadline_seconds=1) as client,
        pytest.raises(Unavailable, match="in its first 15 seconds"),
        client.lock("job"),
    ):
        pass
    open_gate(node)
    with BlockingClient(node.http_address) as client, client.lock("job") as hold:
        assert last["create_revision"] < hold.revision
