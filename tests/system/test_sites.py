"""Real voters in distant sites: the cluster survives the loss of each site, and the leader stays in the preferred site a."""

import json
import re
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from itertools import pairwise
from threading import Event

import pytest

from hraft import BlockingClient, __version__
from hraft.client.errors import LeaseLost, LockLost, LockTimeout, OutcomeUnknown, Unavailable
from tests.support import certificates
from tests.support.client_threads import in_thread
from tests.support.pages import first_block
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_linux
from tests.system.distant_sites import ROUND_TRIP_SECONDS, Sites

pytestmark = [pytest.mark.long, needs_linux, pytest.mark.timeout(900)]

#: The first pause of rule 4 in hraft/raft/avoidance.py is ten seconds. A node counts it in ticks, so allow for rounding.
PAUSE_SECONDS = 9.9


@pytest.fixture
def sites(cluster):
    with closing(Sites(cluster)) as sites:
        yield sites


class Program:
    """Writes new keys and contends for the lock, in one site. It lists all nodes, and prefers those of its site."""

    def __init__(self, sites, site):
        urls = sites.endpoints_for(site)
        self.endpoints = list(urls.values())
        self.preferred = [urls[node] for node in sites.nodes_in(site)]
        self.site = site
        #: The time at which each acknowledged key was sent.
        self.acknowledged = {}
        #: The first and last time at which the program certainly held the lock, and the fencing token, for each acquisition.
        self.holds = []
        #: While this is set, the program does not release the lock, but holds it until it is lost.
        self.must_keep_lock = False
        self.is_keeping_lock = False

    def client(self):
        return BlockingClient(self.endpoints, preferred_endpoints=self.preferred, cacert=certificates.ca(), deadline_seconds=10)

    def write(self, done):
        with self.client() as client:
            while not done.wait(0.2):
                sent = time.monotonic()
                key = f"data/{self.site}/{sent}"
                with suppress(Unavailable, OutcomeUnknown):
                    client.put(key, key)
                    self.acknowledged[key] = sent

    def contend(self, done):
        with self.client() as client:
            while not done.wait(0.2):
                lock = client.lock("lock", ttl_seconds=10, timeout_seconds=20)
                with suppress(Unavailable, OutcomeUnknown, LockTimeout, LockLost, LeaseLost), lock as fence:
                    self.hold(lock, fence, done)

    def hold(self, lock, fence, done):
        times = []
        while not done.is_set() and (len(times) < 6 or self.must_keep_lock):
            now = time.monotonic()
            if not lock.is_held:
                break
            times.append(now)
            self.is_keeping_lock = self.must_keep_lock
            done.wait(0.05)
        self.is_keeping_lock = False
        if times:
            self.holds.append((times[0], times[-1], fence.revision))

    def has_written(self, since):
        return any(sent > since for sent in self.acknowledged.copy().values())

    def wait_for_progress(self, since):
        wait_until(lambda: self.has_written(since), f"site {self.site} writes")
        wait_until(lambda: self.holds and self.holds[-1][0] > since, f"site {self.site} gets the lock")


@contextmanager
def running(programs):
    done = Event()
    with ThreadPoolExecutor(2 * len(programs)) as threads:
        runs = [threads.submit(work, done) for program in programs for work in (program.write, program.contend)]
        try:
            yield
        finally:
            done.set()
            for run in runs:
                run.result()


def wait_for_progress(programs):
    since = time.monotonic()
    for program in programs:
        program.wait_for_progress(since)


def wait_for_near_leader(sites):
    def near_leader():
        leader = sites.cluster.leader()
        if sites.site_of[leader] == "a":
            return leader
        time.sleep(0.2)  # Each poll costs each node a TLS handshake.
        return None

    return wait_until(near_leader, "a node in site a leads", 2 * PATIENCE_SECONDS)


def restart(node):
    assert -signal.SIGTERM == node.terminate()
    node.start().wait_until_started()


def handovers_count(sites):
    return sum(node.log_of_process().count("hands the leadership over to a") for node in sites.site_of)


def cut_off_and_reconnect(sites, isolated, programs):
    """Cut off the site of the program `isolated` while that program holds the lock, until the other sites make progress."""
    isolated.must_keep_lock = True
    wait_until(lambda: isolated.is_keeping_lock, f"site {isolated.site} holds the lock")
    sites.cut_off = isolated.site
    cut_at = time.monotonic()
    wait_for_progress([program for program in programs if program is not isolated])
    assert not isolated.has_written(cut_at)
    isolated.must_keep_lock = False

    earlier_count = handovers_count(sites)
    reconnected_at = time.monotonic()
    sites.cut_off = None
    wait_for_near_leader(sites)
    if isolated.site == "a":
        assert time.monotonic() - reconnected_at >= PAUSE_SECONDS
        # The leadership may have moved between the remote nodes in the meantime.
        wait_until(lambda: handovers_count(sites) > earlier_count, "a remote leader hands over to site a")


@in_thread
def test_the_documented_cluster_survives_the_loss_of_each_site_and_a_rolling_restart(sites):
    example = re.sub(r"hraft serve|--advertise HOST|--join \S+|SECURITY|DIR", "", first_block("operate/members.md", "An example"))
    preferred, remote = (line.split() for line in example.strip().splitlines())
    nodes = [sites.add(name, "a", *preferred) for name in ("a1", "a2")]
    nodes += [sites.add(name, name[0], *remote) for name in ("b1", "b2", "c1")]
    sites.start()
    wait_for_near_leader(sites)

    # Clients send frequent writes directly to the leader's advertised address, which would bypass the delays and the cuts.
    sites.accepts_only_nodes = True
    programs = [Program(sites, site) for site in "abc"]
    with running(programs):
        for program in programs:
            cut_off_and_reconnect(sites, program, programs)
            wait_for_progress(programs)
        for node in nodes:
            restart(node)
            wait_for_near_leader(sites)
            wait_for_progress(programs)

    acknowledged = {(key.encode(), key.encode()) for program in programs for key in program.acknowledged}
    for node in nodes:
        with BlockingClient(f"https://{node.http_address}", cacert=certificates.ca()) as client:
            client.put("last", node.name)
            node.wait_for_value("last", node.name)
            assert set() == acknowledged - {(pair.key, pair.value) for pair in client.items("data/", level="stale")}
    holds = sorted(hold for program in programs for hold in program.holds)
    for (_, end, fence), (next_start, _, next_fence) in pairwise(holds):
        assert end < next_start
        assert fence < next_fence


def run_hraft(node, *words):
    command = [sys.executable, "-m", "hraft", "-e", f"https://{node.http_address}", "--cacert", certificates.ca(), *words]
    done = subprocess.run(command, env=node.cluster.environment, capture_output=True, text=True, timeout=2 * PATIENCE_SECONDS)
    assert (0, "") == (done.returncode, done.stderr), done.stdout
    return done.stdout


@pytest.mark.parametrize("far_name", ["eu1", "za1"])
def test_a_near_voter_leads_after_the_first_start_a_kill_and_a_rolling_restart(sites, far_name):
    options = ("--bootstrap-expect", "3", "--election-timeout", "1000")
    far = sites.add(far_name, "c", *options, "--avoid-leadership")
    near = [sites.add(name, "a", *options) for name in ("us1", "us2")]
    sites.start()
    leader = wait_for_near_leader(sites)

    leader.kill()
    wait_for_near_leader(sites)
    sites.cluster.write("killed", leader.name)
    leader.start().wait_until_started().wait_for_value("killed", leader.name)

    for node in (far, *near):
        restart(node)
        wait_for_near_leader(sites)
        sites.cluster.write("restarted", node.name)
        node.wait_for_value("restarted", node.name)

    round_trips = wait_until(lambda: far.ask("GET", "/v1/status").json()["round_trip_seconds"], "a round trip is measured")
    assert min(round_trips.values()) >= 0.9 * ROUND_TRIP_SECONDS[frozenset("ac")]
    for node in (far, near[0]):
        rows = [line.split() for line in run_hraft(node, "status").splitlines()]
        assert {far_name: "avoids", "us1": "-", "us2": "-"} == {row[0]: row[-1] for row in rows}
        assert {__version__} == {row[-2] for row in rows}
        findings = run_hraft(node, "--json", "doctor", "--ignore=open files", "--ignore=disk", "--ignore=version").splitlines()
        assert {far_name, "us1", "us2"} <= {json.loads(line)["subject"] for line in findings}
