"""Three nodes with TLS and users restore 100,000 keys, while clients read, write and take turns with a lock."""

import http.client
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import count, groupby
from threading import Event, Lock

import pytest

from hraft import BlockingClient, Credentials
from hraft.client.errors import LockLost, OutcomeUnknown, Unavailable
from tests.support import certificates
from tests.support.processes import wait_until
from tests.support.requirements import needs_posix
from tests.support.restores import AS_ADMIN, Operator, secure, undo_command

pytestmark = [pytest.mark.long, pytest.mark.timeout(900), needs_posix, pytest.mark.usefixtures("may_block")]

KEYS_COUNT = 100_000
#: The bad script changes these keys, and deletes the keys with the prefix `data/099`.
SAMPLES = [f"data/{number:06d}" for number in range(0, 99_000, 1_000)]
GOOD = (KEYS_COUNT, frozenset({"good"}))
RUINED = (KEYS_COUNT - 1_000, frozenset({"ruined"}))
#: One transaction counts all keys, and reads a key from each part of the upload.
READ = {"then": [{"get": {"prefix": "data/", "limit": 1}}, *({"get": {"key": key}} for key in SAMPLES)]}


def ask(node, method, path, body=None):
    reply = node.ask(method, path, body, seconds=60, headers=AS_ADMIN)
    assert 200 == reply.status, reply
    return reply


def status_of(node):
    with suppress(OSError, http.client.HTTPException):
        return node.ask("GET", "/v1/status", headers=AS_ADMIN).json()
    return {}


def leader_of(nodes):
    [leader] = wait_until(lambda: [node for node in nodes if status_of(node).get("role") == "leader"][:1], "there is a leader")
    return leader


def read_state(node):
    """Return the number of keys and the values of the samples, or None if the node is unavailable."""
    try:
        reply = node.ask("POST", "/v1/txn", READ, headers=AS_ADMIN)
    except OSError, http.client.HTTPException:
        return None
    if reply.status >= 500:
        return None
    assert 200 == reply.status, reply
    counted, *samples = (result["get"] for result in reply.json()["results"])
    return counted["count"], frozenset(sample["kvs"][0]["value"] if sample["kvs"] else None for sample in samples)


class Load:
    """A reader for each node, a writer, and two contenders for a lock. Each has a thread, and records what it sees."""

    def __init__(self, nodes, token):
        self.states = {node.name: [] for node in nodes}
        self.revisions = []
        self.fences = []
        self.overlaps_count = 0
        self._nodes = nodes
        self._token = token
        self._work = Lock()
        self._is_over = Event()

    def client(self):
        endpoints = [f"https://{node.http_address}" for node in self._nodes]
        return BlockingClient(endpoints, cacert=certificates.ca(), credentials=Credentials.of_token(self._token))

    @contextmanager
    def running(self):
        with ThreadPoolExecutor(6) as threads:
            futures = [threads.submit(self._read, node) for node in self._nodes]
            futures += [threads.submit(work) for work in (self._write, self._contend, self._contend)]
            try:
                yield
            finally:
                self._is_over.set()
                for future in futures:
                    future.result()

    def wait_for_progress(self):
        for records in (*self.states.values(), self.revisions, self.fences):
            wanted_count = len(records) + 3
            wait_until(lambda: len(records) >= wanted_count, "each client makes progress")  # noqa: B023

    def _read(self, node):
        while not self._is_over.wait(0.01):
            if state := read_state(node):
                self.states[node.name].append(state)

    def _write(self):
        with self.client() as client:
            for number in count():
                if self._is_over.wait(0.01):
                    return
                with suppress(Unavailable, OutcomeUnknown):
                    self.revisions.append(client.put(f"load/{number % 100}", "x").revision)

    def _contend(self):
        with self.client() as client:
            while not self._is_over.is_set():
                with suppress(Unavailable, OutcomeUnknown, LockLost), client.lock("locks/ledger") as hold:
                    if not self._work.acquire(blocking=False):
                        self.overlaps_count += 1
                        continue
                    try:
                        self.fences.append(hold.revision)
                        client.increment("ledger")
                    finally:
                        self._work.release()


@pytest.fixture
def nodes(cluster):
    """A cluster with ruined data, whose folder has the backup `good.jsonl`."""
    nodes = cluster.start(3, *secure(cluster), "--election-timeout", "2000")
    for start in range(0, KEYS_COUNT, 1_000):
        ask(nodes[0], "POST", "/key", {f"data/{number:06d}": "good" for number in range(start, start + 1_000)})
    Operator(cluster.folder, *nodes).run("backup", "good.jsonl")
    ask(nodes[0], "POST", "/key", dict.fromkeys(SAMPLES, "ruined"))
    ask(nodes[0], "DELETE", "/v1/kv?prefix=data/099")
    return nodes


@contextmanager
def checked_load(operator, nodes, expected_states):
    """Run the load as a user who is not in the backup. One more lock is held all the time."""
    operator.run("users", "add", "application", "--role", "write", "--no-password")
    load = Load(nodes, operator.run("users", "token", "application").stdout.strip())
    with ExitStack() as stack:
        lock = stack.enter_context(load.client()).lock("locks/held", ttl_seconds=60)
        stack.enter_context(lock)
        stack.enter_context(load.running())
        load.wait_for_progress()
        yield load
        load.wait_for_progress()
        assert lock.is_held
        assert 1 == operator.attempt("lock", "locks/held", "--wait", "0", "--", "true").returncode
    for states in load.states.values():
        assert expected_states == [state for state, _ in groupby(states)]
    assert 0 == load.overlaps_count
    assert sorted(set(load.fences)) == load.fences
    assert sorted(set(load.revisions)) == load.revisions


def test_a_restore_survives_the_loss_of_the_leader_in_the_upload_and_in_the_last_step(cluster, nodes):
    operator = Operator(cluster.folder, *nodes)
    with checked_load(operator, nodes, [RUINED, GOOD]) as load, operator.pausing_restore("good.jsonl") as restore:
        leader = leader_of(nodes)
        restore.resume()
        leader.kill()
        leader.start().wait_until_started()
        restore.wait_for("finish")
        load.wait_for_progress()

        restore.resume()
        restore.wait_for("carry over")
        leader = leader_of(nodes)
        restore.resume()
        leader.kill()
        done = restore.complete()
        assert 0 == done.returncode, done.stderr
        leader.start().wait_until_started()


def test_a_restore_and_its_undoing_cause_no_election(cluster, nodes):
    operator = Operator(cluster.folder, *nodes)
    with checked_load(operator, nodes, [RUINED, GOOD, RUINED]) as load:
        term = status_of(leader_of(nodes))["term"]
        done = operator.restore("good.jsonl")
        load.wait_for_progress()
        undone = operator.shell(undo_command(done.stderr))
        assert 0 == undone.returncode, undone.stderr
    assert [term] * 3 == [status_of(node)["term"] for node in nodes]


def test_an_upload_outlasts_the_ttl_of_its_lease_only_while_the_command_runs(cluster):
    [node] = cluster.start(1, *secure(cluster))
    operator = Operator(cluster.folder, node)
    ask(node, "PUT", "/v1/kv/large", b"x" * 300_000)
    operator.run("backup", "good.jsonl")
    with operator.pausing_restore("good.jsonl") as restore:
        longer = node.ask("POST", "/v1/leases", {"ttl": 31}, headers=AS_ADMIN).json()["id"]
        wait_until(lambda: node.ask("GET", f"/v1/leases/{longer}", headers=AS_ADMIN).status == 404, "a longer lease expires")
        restore.resume()
        restore.wait_for("finish")
    wait_until(lambda: not ask(node, "GET", "/v1/leases").json()["leases"], "the lease of the killed command expires")
    operator.restore("good.jsonl")
