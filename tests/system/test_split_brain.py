"""Split brain with real nodes: returning machines, partitions, and restores by mistake. No acknowledged write may disappear."""

import http.client
import socket
import ssl
import subprocess
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count
from types import SimpleNamespace

import pytest

from hraft import BlockingClient
from hraft.cli.backup.recovery import planned_recovery, restore
from tests.support import certificates
from tests.support.etcdctl import command as etcdctl_command
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_posix, needs_program
from tests.support.tcp_proxy import TcpProxy

pytestmark = [pytest.mark.long, needs_posix]


class Machines:
    """Five machines whose nodes have the first three in --join. They reach these addresses through links that can be cut."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.nodes = [cluster.node("--bootstrap-expect", "3") for _ in range(5)]
        self._links = {(node, target): TcpProxy() for node in self.nodes for target in self.nodes[:3]}
        for node in self.nodes:
            node.join = [SimpleNamespace(http_address=f"localhost:{self._links[node, each].port}") for each in self.nodes[:3]]
        self._serials = count()
        self.heal()

    def heal(self):
        for (_, target), link in self._links.items():
            link.serve(target.http_port)

    def cut(self, *side):
        """Drop all requests between these nodes and the others. The Raft ports of two clusters refuse each other anyway."""
        for (node, target), link in self._links.items():
            if (node in side) != (target in side):
                link.serve(None)
                link.forget()

    def close(self):
        for link in self._links.values():
            link.refuse()

    def start_production(self):
        """Start three nodes, write a key, and make a backup. Return all five nodes."""
        start(*self.nodes[:3])
        put(self.nodes[0], "price", "old")
        for node in self.nodes[:3]:
            node.wait_for_value("price", "old")
        self.back_up(self.nodes[0])
        return self.nodes

    def back_up(self, node, name="backup"):
        (self.cluster.folder / name).write_bytes(node.ask("GET", "/v1/snapshot").body)

    def empty(self, node):
        """Kill a node, and move its directory away. Return the new path."""
        node.end()
        moved = f"{node.directory}.{next(self._serials)}"
        if node.directory.exists():
            node.directory.rename(moved)
        return moved

    def restore(self, node, name="backup"):
        self.empty(node)
        restore(str(self.cluster.folder / name), str(node.directory), node.raft_address, node.raft_address, has_users=False)
        return node

    def recover(self, node):
        planned_recovery(self.empty(node), None).carry_out(str(node.directory))
        return node


@pytest.fixture
def machines(cluster):
    made = Machines(cluster)
    yield made
    made.close()


def start(*nodes):
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_until_started()


def without_join(node):
    node.join, node.options = [], ()
    return node


def attempt(node, method, key, value=None):
    """Return the response of a node, or None if it does not run."""
    try:
        return node.ask(method, f"/v1/kv/{key}", value and value.encode())
    except OSError, http.client.HTTPException:
        return None


def put(node, key, value):
    wait_until(lambda: (reply := attempt(node, "PUT", key, value)) and reply.status == 200, f"{node.name} writes {key}")


def get(node, key):
    reply = wait_until(lambda: (reply := attempt(node, "GET", key)) and reply.status != 503 and reply, f"{node.name} serves")
    return reply.json().get("value")


def wait_for_pause(*nodes):
    def is_paused(node):
        assert node.is_running(), f"{node.name} has ended"
        return node.ask("GET", "/v1/kv/price").json().get("code") == "split_brain"

    wait_until(lambda: all(map(is_paused, nodes)), "the nodes pause")


def wait_for_alarm(node):
    def has_alarm():
        assert node.is_running(), f"{node.name} has ended"
        return "split_brain" in [alarm["kind"] for alarm in node.ask("GET", "/v1/status").json()["alarms"]]

    wait_until(has_alarm, f"{node.name} raises the alarm")


def wait_for_shutdown(*nodes, serving):
    """Wait until nodes have ended. Meanwhile, they must acknowledge nothing, and another node must keep running."""

    def have_ended():
        assert serving.is_running(), f"{serving.name} was replaced"
        for node in nodes:
            reply = attempt(node, "PUT", "stray", "1")
            assert reply is None or reply.status != 200, f"{node.name} has acknowledged a write"
        return not any(node.is_running() for node in nodes)

    wait_until(have_ended, "the nodes shut down")
    assert [78] * len(nodes) == [node.wait_for_exit() for node in nodes]


@pytest.mark.parametrize("kept", ["recovered", "old"])
def test_both_clusters_pause_after_a_recovery_during_a_partition(machines, kept):
    n0, n1, n2, n3, n4 = machines.start_production()
    machines.cut(n1, n2)
    start(machines.recover(n0))
    start(n3, n4)
    put(n0, "price", "recovered")
    put(n1, "price", "old again")
    machines.heal()
    wait_for_pause(n0, n1, n2, n3, n4)
    for node in (n1, n2) if kept == "recovered" else (n0, n3, n4):
        node.terminate()
    for node in machines.cluster.running():
        assert {"recovered": "recovered", "old": "old again"}[kept] == get(node, "price")


@pytest.fixture
def systemd(cluster, tmp_path_factory):
    """The socket at which the nodes report their status, as they do under systemd."""
    path = str(tmp_path_factory.mktemp("run") / "notify")
    with closing(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)) as made:
        made.bind(path)
        made.settimeout(PATIENCE_SECONDS)
        cluster.environment = {**cluster.environment, "NOTIFY_SOCKET": path}
        yield made


def test_systemd_does_not_warn_against_the_restart_of_a_first_node_without_data(cluster, systemd):
    first, *_ = cluster.start(3)
    first.kill()
    first.directory.rename(f"{first.directory}.original")
    first.start()
    expected = "STATUS=split brain, serving no clients: this node may have lost its data; run `hraft doctor`"
    wait_until(lambda: expected in systemd.recv(4096).decode(), "systemd reports the pause")


def test_the_operator_is_warned_before_a_restart_during_a_pause_and_told_afterwards(machines, systemd):
    warning = "do not restart a node of the cluster that you want to keep"
    n0, n1, n2, *_ = machines.start_production()
    machines.cut(n1, n2)
    start(machines.recover(n0))
    put(n0, "price", "recovered")
    put(n1, "price", "old again")
    machines.heal()
    wait_for_pause(n0, n1, n2)
    for node in (n0, n1):
        assert warning in node.ask("GET", "/v1/kv/price").json()["detail"]
        [alarm] = [each for each in node.ask("GET", "/v1/status").json()["alarms"] if each["kind"] == "split_brain"]
        assert warning in alarm["advice"]
        node.wait_for_log(warning)
    wait_until(lambda: f"STATUS=split brain, serving no clients: {warning}" in systemd.recv(4096).decode(), "systemd warns")
    # Each node has its own address for n0. A node can pause on another member's report before its own poll has reached n0.
    for node in (n1, n2):
        node.wait_for_log(f"{node.join[0].http_address} in --join belongs to")

    n0.terminate()
    assert ["old again"] * 2 == [get(node, "price") for node in (n1, n2)]
    wait_for_shutdown(n0.start(), serving=n1)
    assert "KEEP THIS DIRECTORY" in n0.log_of_process()
    for node in (n1, n2):
        assert node.join[0].http_address in node.ask("GET", "/v1/discovery").json()["claim"]["former_other_addresses"]
        node.wait_for_log("a split brain has ended; keep the data directories")


def test_a_recovered_node_does_not_yield_to_the_cluster_that_was_discarded(machines):
    n0, n1, n2, *_ = machines.start_production()
    n1.kill()
    n2.kill()
    start(machines.recover(n0))
    put(n0, "price", "recovered")
    n0.terminate()
    start(n1, n2)
    wait_for_shutdown(n0.start(), serving=n1)
    n1.terminate()
    n2.terminate()
    start(machines.recover(n0))
    assert "recovered" == get(n0, "price")
    wait_for_shutdown(n1.start(), n2.start(), serving=n0)
    assert "recovered" == get(n0, "price")


def test_no_write_is_lost_when_old_machines_boot_without_a_network(machines):
    """The old nodes reach each other before they reach the recovered node, which is the order that causes a pause."""
    n0, n1, n2, *_ = machines.start_production()
    n1.kill()
    n2.kill()
    start(machines.recover(n0))
    put(n0, "before", "1")
    machines.cut(n1, n2)
    start(n1, n2)
    put(n0, "meanwhile", "2")
    machines.heal()
    wait_for_pause(n0, n1, n2)
    assert "have served" not in n0.log()
    n1.terminate()
    n2.terminate()
    assert ["1", "2"] == [get(n0, key) for key in ("before", "meanwhile")]


def test_an_earlier_restore_that_comes_back_does_not_replace_the_later_one(machines):
    n0, n1, n2, *_ = machines.start_production()
    n1.kill()
    n2.kill()
    start(machines.restore(n0))
    for number in range(20):
        put(n0, "price", f"wrong {number}")
    n0.kill()
    start(machines.restore(n1))
    put(n1, "price", "right")
    wait_for_shutdown(n0.start(), serving=n1)
    assert "right" == get(n1, "price")


def shrink_to(node, *others):
    for other in others:
        wait_until(lambda other=other: node.ask("DELETE", f"/v1/cluster/members/{other.node_id}").status == 200, "it is removed")
        other.kill()
    put(node, "price", "alone")


def test_a_sole_voter_that_comes_back_does_not_replace_its_successor(machines):
    n0, n1, n2, *_ = machines.start_production()
    shrink_to(n0, n1, n2)
    machines.back_up(n0)
    n0.kill()
    start(machines.restore(n1))
    put(n1, "price", "new")
    wait_for_shutdown(n0.start(), serving=n1)
    assert "new" == get(n1, "price")


def test_an_unrelated_empty_node_does_not_stop_a_sole_voter(machines):
    n0, n1, n2, *_ = machines.start_production()
    shrink_to(n1, n0, n2)
    n1.terminate()
    start(n1)
    machines.empty(n0)
    start(without_join(n0))
    wait_for_alarm(n1)
    assert "alone" == get(n1, "price")


def test_a_new_node_does_not_join_a_staging_copy(machines):
    n0, n1, _, n3, _ = machines.start_production()
    shrink_to(n1, n0)
    start(without_join(machines.restore(n0)))
    n3.start()
    wait_until(lambda: n3.says_started() or "lead to 2 clusters" in n3.log(), "the new node has asked")
    assert [n0.node_id] == [voter["id"] for voter in n0.status()["voters"]]
    for target in n3.join:
        assert target.http_address in n3.log()
    n0.kill()
    assert "alone" == get(n3.wait_until_started(), "price")


def test_a_node_of_the_old_cluster_does_not_keep_a_new_node_out(machines):
    n0, n1, n2, *_ = machines.start_production()
    n0.kill()
    machines.empty(n2)
    start(machines.restore(n1))
    n0.start()
    start(n2)
    assert n1.status()["cluster_id"] == n2.status()["cluster_id"]


def test_nodes_that_have_shut_down_do_not_serve_after_restarts(machines):
    n0, n1, n2, n3, _ = machines.start_production()
    n1.kill()
    n2.kill()
    start(machines.recover(n0))
    start(n3)
    put(n0, "price", "new")
    for _ in range(2):
        wait_for_shutdown(n1.start(), n2.start(), serving=n0)
    n0.kill()
    wait_for_shutdown(n1.start(), without_join(n2).start(), serving=n3)
    assert "hraft recover" in n2.log_of_process()
    start(n0)
    assert "new" == get(n3, "price")


@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "TLS"])
def test_the_old_majority_does_not_replace_a_recovered_node(machines, may_block, has_tls):
    scheme, tls = "http", {}
    if has_tls:
        made, scheme, tls = certificates.node("localhost"), "https", {"cacert": certificates.ca()}
        machines.cluster.context = ssl.create_default_context(cafile=certificates.ca())
        options = [f"--cert={made.certificate}", f"--key={made.key}", f"--cacert={certificates.ca()}"]
        machines.cluster.certificates_of = lambda node: options
    n0, n1, n2, *_ = machines.start_production()
    endpoints = [f"{scheme}://{node.http_address}" for node in (n0, n1, n2)]
    with BlockingClient(endpoints, deadline_seconds=PATIENCE_SECONDS, **tls) as client:
        client.put("counter", "0")
        n1.kill()
        n2.kill()
        start(machines.recover(n0))
        client.put("counter", "50")
        with (lock := client.lock("nightly")):
            fence = lock.fence.revision
        wait_for_shutdown(n1.start(), n2.start(), serving=n0)
        assert "50" == client.get("counter").text
        with lock:
            assert lock.fence.revision > fence


@pytest.mark.parametrize("directory", ["restored", "empty"])
def test_a_node_without_join_does_not_stop_production(machines, directory):
    n0, n1, n2, *_ = machines.start_production()
    n1.kill()
    n2.kill()
    start(machines.restore(n0))
    put(n0, "price", "new")
    machines.restore(n1) if directory == "restored" else machines.empty(n1)
    start(without_join(n1))
    wait_for_alarm(n0)
    assert "new" == get(n0, "price")


def test_a_second_restore_does_not_serve_while_a_member_is_down(machines):
    n0, n1, n2, *_ = machines.start_production()
    machines.empty(n1)
    machines.restore(n2)
    start(machines.restore(n0))
    start(n1)
    put(n0, "price", "new")
    wait_for_shutdown(n2.start(), serving=n0)
    n1.terminate()
    wait_for_shutdown(n2.start(), serving=n0)
    start(n1)
    assert "new" == get(n0, "price")


@pytest.mark.parametrize("has_partition", [False, True], ids=["connected", "partition"])
def test_production_survives_a_restore_by_mistake_that_gets_a_write(machines, has_partition):
    n0, n1, n2, *_ = machines.start_production()
    put(n1, "price", "production")
    if has_partition:
        machines.cut(n0)
        start(machines.restore(n0))
        put(n0, "price", "mistake")
        machines.heal()
    else:
        # With its usual options, the node would shut down before it gets a write. It gets these options back afterwards.
        usual = n0.join, n0.options
        start(without_join(machines.restore(n0)))
        put(n0, "price", "mistake")
    wait_for_alarm(n1)
    if has_partition:
        wait_for_pause(n0, n1, n2)
        n0.terminate()
    else:
        assert "production" == get(n1, "price")
        n0.terminate()
        n0.join, n0.options = usual
        wait_for_shutdown(n0.start(), serving=n1)
    assert ["production"] * 2 == [get(node, "price") for node in (n1, n2)]


@needs_program("etcdctl")
def test_etcd_clients_are_refused_during_a_pause(machines, request):
    n0, n1, n2, *_ = machines.start_production()

    def etcdctl(*words):
        line = etcdctl_command(n1.http_address, *words)
        process = subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        request.addfinalizer(process.communicate)
        request.addfinalizer(process.kill)
        return process

    machines.cut(n0)
    start(machines.restore(n0))
    put(n0, "price", "mistake")
    put(n1, "price", "production")
    watch = etcdctl("watch", "price", f"--rev={n1.ask('GET', '/v1/kv/price').json()['mod_revision'] + 1}")
    assert ["PUT\n", "price\n", "production\n"] == [watch.stdout.readline() for _ in range(3)]
    etcdctl("lock", "nightly", "--ttl=600").stdout.readline()
    body = {"name": b64encode(b"nightly").decode()}
    with ThreadPoolExecutor() as threads:
        waiter = threads.submit(n1.ask, "POST", "/v3/lock/lock", body, PATIENCE_SECONDS)
        wait_until(lambda: n1.ask("GET", "/v1/kv?prefix=nightly&count_only").json()["count"] == 2, "a second client waits")
        machines.heal()
        wait_for_pause(n0, n1, n2)
        assert 14 == waiter.result().json()["code"]
    for words in (("put", "a", "1"), ("get", "price", "--consistency=s"), ("lease", "grant", "10")):
        assert "split brain" in etcdctl(*words, "--command-timeout=1s").stdout.read()
    assert 0 == etcdctl("endpoint", "status").wait()

    n0.terminate()
    put(n1, "price", "resumed")
    assert "resumed\n" in iter(watch.stdout.readline, ""), "the watch goes on after the pause"
    wait_until(lambda: n1.ask("GET", "/v1/kv?prefix=nightly&count_only").json()["count"] == 1, "the waiter has left the queue")


@pytest.mark.parametrize("endpoints_count", [1, 3])
def test_an_election_does_not_move_a_client_to_a_restore_by_mistake(machines, may_block, endpoints_count):
    n0, n1, n2, n3, _ = machines.start_production()
    wait_until(lambda: n0.ask("POST", "/v1/cluster/transfer", {"to": n1.node_id}).status == 200, "n1 leads")
    endpoints = [node.http_address for node in (n0, n1, n2)][:endpoints_count]
    with BlockingClient(endpoints, deadline_seconds=PATIENCE_SECONDS) as client:
        client.put("price", "new")
        start(without_join(machines.restore(n0)))
        assert "new" == client.get("price").text
        if endpoints_count == 3:
            n3.join, n3.options = [n1], ()
            start(n3)
            wait_until(lambda: len(n3.status()["voters"]) == 4, "production has another voter")
            wait_until(lambda: n3.ask("DELETE", f"/v1/cluster/members/{n0.node_id}").status == 200, "n0 is removed")
            n1.kill()
        assert "new" == client.get("price").text
        client.put("price", "newer")
    assert ("newer", "old") == (get(n2, "price"), get(n0, "price"))
