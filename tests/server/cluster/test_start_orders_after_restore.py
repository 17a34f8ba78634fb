"""Split brain beside a running cluster that has restored the backup of another one, and so has a new fingerprint.

Production runs on the machines 0 to 2, and its copy on the machines 3 to 5.
"""

import json
from itertools import permutations
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred

from hraft.cli.backup.restore_plan import RestoreOptions, RestorePlan
from hraft.cli.backup.store_copy import Copy, read_copy
from hraft.cli.operating.doctor import node_reports
from hraft.cli.operating.doctor.node_reports import by_cluster, collect_node_reports
from hraft.client.client import Client
from hraft.client.drivers.twisted import TwistedDriver, pooled_http_client
from hraft.client.isolation import tls_files
from hraft.cluster_identity import cluster_name, has_same_ids
from hraft.kv.commands import FinishRestore, GrantLease, UploadBackup, encode_command
from hraft.node import NodeService
from tests.support.machines import HTTP_PORT, Network, cluster_in
from tests.support.start_orders import PATIENCE_SECONDS, host_of, join, prepare, write_old_cluster

pytestmark = pytest.mark.integration

PRODUCTION = (0, 1, 2)
COPY = (3, 4, 5)


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return write_old_cluster(tmp_path_factory.mktemp("old"), 3)


@pytest.fixture
def machines(old, tmp_path):
    with Network("copies") as network, patch("hraft.server.options.TICK_MILLISECONDS", 100):
        yield Machines(network, old, tmp_path)


@pytest.fixture(params=[pytest.param(True, marks=pytest.mark.long), False], ids=["with a snapshot", "without a snapshot"])
def snapshots(request, monkeypatch):
    """Without a snapshot and a commit hint, a restarted node reports its former fingerprint until it has a leader."""
    if not request.param:
        monkeypatch.setattr(NodeService, "snapshot_soon", lambda node: None)
        monkeypatch.setattr("hraft.storage.storage.write_commit_hint", lambda *arguments: None)
    return request.param


class Machines:
    def __init__(self, network, old, folder):
        self.network = network
        self._old = old
        self._folder = folder
        #: The machines in the --join of each node.
        self.joins = dict.fromkeys(PRODUCTION, PRODUCTION) | dict.fromkeys(COPY, COPY)

    def process(self, number):
        return self.network.processes[host_of(number)]

    def start(self, *numbers, options=()):
        for number in numbers:
            addresses = join(*self.joins[number])
            self.network.start(host_of(number), self._folder / str(number), "--election-timeout", "1000", *addresses, *options)

    def kill(self, *numbers):
        for number in numbers:
            self.process(number).kill()

    def start_production(self):
        for number in PRODUCTION:
            prepare(self._old, self._folder / str(number), number, "o")
        self.start(*PRODUCTION)

    def start_copy(self):
        """Form an empty cluster, and restore the backup of production into it."""
        self.start(*COPY, options=("--bootstrap-expect", "3"))
        self.network.run(PATIENCE_SECONDS)
        service = self.process(COPY[0]).service
        granted = self._apply(service, GrantLease(30))
        present = Copy(service.node.cluster_id, granted.index, service.node.state_machine)
        plan = RestorePlan(read_copy(str(self._old / "backup.jsonl")), present, RestoreOptions())
        begin = plan.first_step(granted.result.lease, 1_800_000_000)
        data = b"".join(line + b"\n" for line in plan.lines(begin))
        for step in (begin, UploadBackup(begin.lease, 0, data), FinishRestore(begin.lease, len(data))):
            self._apply(service, step)
        assert service.node.cluster_name != cluster_name(service.node.cluster_id)

    def _apply(self, service, command):
        return self.wait_for(service.submit(encode_command(command)), 0.5)

    def wait_for(self, response, seconds):
        results = []
        response.addBoth(results.append)
        self.network.run(seconds)
        [result] = results
        return result

    def serving(self, seconds=1.0):
        """Return the machines that acknowledge a write."""
        clients = {number: self.network.send(host_of(number), "PUT", "/v1/kv/a") for number in PRODUCTION + COPY}
        self.network.run(seconds)
        return tuple(number for number, client in clients.items() if client.data.startswith(b"HTTP/1.1 20"))

    def fingerprint(self, number):
        """Return the fingerprint of a node's claim, which must also be that of its responses."""
        client = self.network.send(host_of(number), "GET", "/v1/discovery")
        self.network.run(0.01)
        claim = json.loads(client.data.partition(b"\r\n\r\n")[2])["claim"]
        assert cluster_in(client.data) == claim["cluster"]
        return claim["cluster"]

    def client(self, numbers):
        outside = self.network.outside
        http_client, pool = pooled_http_client(outside, tls_files("", None, None, None))
        driver = TwistedDriver(outside, http_client, pool, seconds=outside.seconds, chance=lambda: 0.0)
        return Client(driver, [f"{host_of(number)}:{HTTP_PORT}" for number in numbers], deadline_seconds=5.0)

    def write_with(self, client):
        """Return the revision of a write."""
        return self.wait_for(Deferred.fromCoroutine(client.put("client", "")), 5.0).revision


def orders():
    """Return each order in which a node of production, a node of the copy, and the two majorities can start."""
    groups = [(0,), (1, 2), (3,), (4, 5)]
    for number, order in enumerate(permutations(groups)):
        name = "-".join("".join(map(str, group)) for group in order)
        yield pytest.param(order, id=name, marks=[] if number == 14 else [pytest.mark.long])


@pytest.mark.parametrize("order", list(orders()))
def test_a_staging_copy_with_an_address_of_production_never_stops_it(machines, snapshots, order):
    machines.start_production()
    machines.start_copy()
    machines.kill(*PRODUCTION, *COPY)
    machines.joins |= dict.fromkeys(COPY, (*COPY, 0))
    for group in order:
        machines.start(*group)
        machines.network.run(3.0)
    machines.network.run(4.0)
    assert PRODUCTION == machines.serving()[:3]
    assert all(machines.process(number).is_running for number in PRODUCTION + COPY)
    [fingerprint] = set(map(machines.fingerprint, COPY))
    assert has_same_ids(fingerprint, machines.fingerprint(0))


def test_a_staging_copy_stops_no_rolling_restart_and_attracts_no_client(machines, snapshots):
    machines.joins |= dict.fromkeys(PRODUCTION, (*PRODUCTION, 3))
    machines.start_copy()
    machines.kill(*COPY)
    machines.start_production()
    machines.network.run(5.0)
    client = machines.client((0, 3, 1, 2))
    machines.write_with(client)
    machines.start(*COPY)
    for number in PRODUCTION:
        machines.kill(number)
        machines.start(number)
        revision = machines.write_with(client)
        assert revision == machines.process(number).service.node.state_machine.get(b"client").mod_revision
    assert PRODUCTION + COPY == machines.serving()


@pytest.mark.parametrize(("stopped", "kept"), [(PRODUCTION, COPY), (COPY, PRODUCTION)], ids=["copy", "production"])
def test_clusters_that_serve_and_name_each_other_pause_until_one_is_stopped(machines, snapshots, stopped, kept):
    machines.start_copy()
    machines.joins = dict.fromkeys(PRODUCTION + COPY, PRODUCTION + COPY)
    machines.kill(*COPY)
    machines.network.cuts.update((host_of(one), host_of(other)) for one in PRODUCTION for other in COPY)
    machines.network.cuts.update((host_of(other), host_of(one)) for one in PRODUCTION for other in COPY)
    machines.start(*COPY)
    machines.start_production()
    machines.network.run(6.0)
    assert PRODUCTION + COPY == machines.serving()
    machines.network.cuts.clear()
    machines.network.run(PATIENCE_SECONDS)
    assert () == machines.serving()

    machines.kill(3)
    machines.start(3)
    assert () == machines.serving(4.0)
    machines.kill(*stopped)
    machines.network.run(PATIENCE_SECONDS - 1)
    assert kept == machines.serving()


@pytest.mark.parametrize(("serving", "starting"), [(PRODUCTION, COPY), (COPY, PRODUCTION)], ids=["copy", "production"])
def test_a_cluster_that_starts_beside_a_serving_one_shuts_down(machines, serving, starting):
    machines.start_production()
    machines.start_copy()
    machines.kill(*PRODUCTION, *COPY)
    machines.joins = dict.fromkeys(PRODUCTION + COPY, PRODUCTION + COPY)
    machines.start(*serving)
    machines.network.run(5.0)
    machines.start(*starting)
    for _ in range(10):
        assert serving == machines.serving()
    assert not any(machines.process(number).is_running for number in starting)


@pytest.mark.parametrize("snapshots", [False], indirect=True)
def test_a_cluster_that_starts_with_its_former_fingerprint_pauses_with_the_serving_one(machines, snapshots):
    """It is unrelated until it has a leader and applies the restore again. By then it serves, so the operator must choose."""
    machines.start_production()
    machines.start_copy()
    machines.kill(*PRODUCTION, *COPY)
    machines.joins = dict.fromkeys(PRODUCTION + COPY, PRODUCTION + COPY)
    machines.start(*PRODUCTION)
    machines.network.run(5.0)
    machines.start(*COPY)
    machines.network.run(PATIENCE_SECONDS)
    assert () == machines.serving()
    machines.kill(*COPY)
    machines.network.run(PATIENCE_SECONDS - 1)
    assert PRODUCTION == machines.serving()


def test_a_member_reports_its_former_fingerprint_only_without_a_snapshot(machines, snapshots):
    machines.start_copy()
    current = machines.fingerprint(3)
    machines.kill(*COPY)
    machines.start(3)
    assert snapshots == (current == machines.fingerprint(3))
    machines.start(4)
    machines.network.run(5.0)
    assert current == machines.fingerprint(3)


@pytest.fixture
def lagging_member(machines, monkeypatch):
    """Start the copy, and make its last member keep the former fingerprint, as it does for a moment after a restart."""
    current = NodeService.cluster_name.fget

    def reported(node):
        return cluster_name(node.cluster_id) if node.node_id.startswith(host_of(COPY[-1])) else current(node)

    monkeypatch.setattr(NodeService, "cluster_name", property(reported))
    machines.start_copy()


def test_a_node_joins_while_a_member_reports_the_former_fingerprint(machines, lagging_member):
    machines.joins[0] = COPY
    machines.start(0)
    machines.network.run(5.0)
    assert 0 in machines.serving()


def test_doctor_sees_one_cluster_and_the_claims_of_all_members(machines, lagging_member, monkeypatch):
    def in_turn(requests):
        """Replace the doctor's threads, which can't wait for the simulated network."""
        return [machines.wait_for(Deferred.fromCoroutine(request), 3.0) for request in requests]

    monkeypatch.setattr(node_reports, "in_parallel", in_turn)
    client = machines.client(COPY)
    collecting = collect_node_reports(client, client._caller, f"{host_of(3)}:{HTTP_PORT}", machines.network.seconds)
    reports = machines.wait_for(Deferred.fromCoroutine(collecting), 3.0)
    assert [3] == [len(nodes) for nodes in by_cluster(reports)]
    assert all(report.claim is not None for report in reports)
