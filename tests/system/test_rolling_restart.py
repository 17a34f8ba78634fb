"""A real node that gets SIGTERM finishes the requests that it has forwarded to the leader."""

import http.client
import json
import signal
import threading
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count

import pytest

from hraft import BlockingClient
from tests.support.client_threads import in_thread
from tests.support.processes import PATIENCE_SECONDS, PATIENT, wait_until

pytestmark = pytest.mark.long


class Writer:
    """Writes new keys through one connection to a node, and never retries a write."""

    def __init__(self, node, number):
        self.node = node
        self.prefix = f"{node.name}/{number}/"
        self.uses_etcd_api = number % 2 == 0
        self.acknowledged = set()

    def run(self, done):
        with closing(http.client.HTTPConnection("localhost", self.node.http_port, timeout=PATIENCE_SECONDS)) as connection:
            for serial in count():
                if done.is_set():
                    return
                try:
                    self.write(connection, f"{self.prefix}{serial}")
                except OSError, http.client.HTTPException:
                    connection.close()
                    wait_until(lambda: done.is_set() or self.node.is_listening(), "the node listens again")

    def write(self, connection, key):
        if self.uses_etcd_api:
            connection.request("POST", "/v3/kv/put", json.dumps({"key": b64encode(key.encode()).decode()}).encode())
        else:
            connection.request("PUT", f"/v1/kv/{key}", b"")
        response = connection.getresponse()
        response.read()
        if response.status < 300:
            self.acknowledged.add(key)


def wait_for_progress(writers):
    counts = {writer: len(writer.acknowledged) for writer in writers}
    wait_until(lambda: all(len(writer.acknowledged) > counts[writer] for writer in writers), "each connection writes")


@in_thread
def test_exactly_the_executed_writes_are_acknowledged(cluster):
    nodes = cluster.start(3, *PATIENT)
    writers = [Writer(node, number) for node in nodes for number in range(8)]
    done = threading.Event()
    with ThreadPoolExecutor(len(writers)) as threads:
        runs = [threads.submit(writer.run, done) for writer in writers]
        try:
            for node in 3 * nodes:
                wait_for_progress(writers)
                assert -signal.SIGTERM == node.terminate()
                node.start().wait_until_started()
        finally:
            done.set()
    for run in runs:
        run.result()
    with BlockingClient(nodes[0].http_address) as client:
        stored = {pair.key.decode() for pair in client.items(prefix="node")}
    assert set() == stored ^ {key for writer in writers for key in writer.acknowledged}


def test_a_follower_stops_although_its_leader_is_frozen(cluster):
    cluster.start(2, *PATIENT)
    leader, [follower] = cluster.leader_and_followers()
    leader.send_signal(signal.SIGSTOP)
    with closing(http.client.HTTPConnection("localhost", follower.http_port, timeout=PATIENCE_SECONDS)) as connection:
        connection.request("PUT", "/v1/kv/a", b"1")
        assert follower.status()
        assert -signal.SIGTERM == follower.terminate()
        assert 503 == connection.getresponse().status
