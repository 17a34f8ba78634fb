"""Three real nodes and their failures. The methods block, so the run calls them in threads."""

import hashlib
import http.client
import json
import math
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from benchmarks.endurance.checks import Violation
from benchmarks.endurance.driver import Failed, Record
from benchmarks.endurance.http_driver import record_of
from benchmarks.endurance.usage import Usage, usage_of
from tests.support.processes import PATIENCE_SECONDS, Node, ProcessCluster, wait_until

OUTAGE_SECONDS = 10.0
#: Many snapshots, and few elections without a reason on a busy machine.
_OPTIONS = ("--snapshot-entries", "4000", "--election-timeout", "1000")


class Nodes:
    """The cluster. The `survivor` is never killed, because a restart would hide what wears out in a process."""

    def __init__(self, cluster: ProcessCluster, memory_mib: int | None, checkout: Path | None) -> None:
        self._cluster = cluster
        cluster.release = checkout
        if memory_mib is not None:
            cluster.twist = ["sh", "-c", f'ulimit -v {memory_mib * 1024} && exec "$@"', "sh", *cluster.twist]
        self.all = cluster.start(3, *_OPTIONS)
        self.survivor, *self._others = self.all
        if checkout is None:  # An earlier commit may not have the history.
            reply = self.survivor.ask("PUT", "/v1/history?prefix=asyncio/")
            assert reply.status == 200, reply
        self.urls = [f"http://127.0.0.1:{node.http_port}" for node in self.all]
        #: Since when all nodes run; infinite during a failure.
        self.healthy_since_seconds = time.monotonic()
        #: Set when the run ends, so that a failure in progress starts no more processes.
        self.ended = threading.Event()
        self.kills_count = 0
        self.outages_count = 0
        #: The name of the node and the index, for each snapshot that `note_snapshots` has seen.
        self.snapshots: set[tuple[str, int]] = set()

    # --- failures --------------------------------------------------------------------------------

    def move_leadership(self, to_survivor: bool) -> Node:
        """Make the survivor the leader, or any other node. Return the leader."""

        def moved() -> Node | None:
            leader = self._cluster.leader()
            if (leader is self.survivor) == to_survivor:
                return leader
            target = self.survivor if to_survivor else self._others[self.kills_count % 2]
            with suppress(OSError, http.client.HTTPException):
                leader.ask("POST", "/v1/cluster/transfer", {"to": target.node_id})
            return None

        leader = wait_until(moved, "the leadership is transferred", 2 * PATIENCE_SECONDS)
        assert leader is not None
        return leader

    def kill_leader(self) -> None:
        with self._without([self.move_leadership(to_survivor=False)]):
            self.kills_count += 1

    def lose_majority(self) -> None:
        with self._without(self._others):
            self.outages_count += 1
            self.ended.wait(OUTAGE_SECONDS)

    @contextmanager
    def _without(self, nodes: list[Node]) -> Iterator[None]:
        self.check_running()
        self.healthy_since_seconds = math.inf
        for node in nodes:
            node.kill()
        yield
        if not self.ended.is_set():
            for node in nodes:
                node.start()
            for node in nodes:
                node.wait_until_started()
            self.healthy_since_seconds = time.monotonic()

    # --- observations ----------------------------------------------------------------------------

    def check_running(self) -> None:
        """Fail if a node has ended without being killed."""
        for node in self.all:
            # In this order, because another thread announces a failure before it kills a node, and ends it after the start.
            process = node.process
            if process is not None and process.poll() is not None:
                is_expected = node is not self.survivor and self.healthy_since_seconds == math.inf
                if not is_expected and process is node.process:
                    raise Violation(f"{node.name} has ended with status {process.poll()}:\n{node.log()[-2000:]}")

    def check_logs(self) -> None:
        for node in self.all:
            _, found, rest = node.log().partition("Traceback (most recent call last)")
            if found:
                raise Violation(f"{node.name} has logged a traceback{rest[:3000]}")

    def note_snapshots(self) -> None:
        self.snapshots |= {(node.name, index) for node in self.all if (index := node.status().get("snapshot_index"))}

    def usage(self, node: Node) -> Usage:
        assert node.process is not None
        return usage_of(node.process.pid)

    def read_all(self, node: Node, prefix: str) -> dict[str, Record]:
        """Return the keys with a prefix, which fit on one page. Raises Failed."""
        with _get(node, f"/v1/kv?prefix={prefix}") as response:
            return {pair["key"]: record_of(pair) for pair in json.load(response)["kvs"]}

    def states(self) -> dict[str, tuple[int, str]]:
        """Return the index and the hash of each node's whole state. Raises Failed."""

        def state(node: Node) -> tuple[int, str]:
            with _get(node, "/v1/snapshot") as response:
                return state_of(response)

        with ThreadPoolExecutor(len(self.all)) as threads:
            return dict(zip((node.name for node in self.all), threads.map(state, self.all), strict=True))


def state_of(backup: Iterable[bytes]) -> tuple[int, str]:
    """Return the index of a backup, and the hash of the lines between its header and its checksum. Raises Failed."""
    lines, digest, last = iter(backup), hashlib.blake2b(digest_size=8), b""
    header = next(lines, b"")
    for line in lines:
        digest.update(last)
        last = line
    if not last.startswith(b'{"lines":'):
        raise Failed("the backup is incomplete")
    return json.loads(header)["index"], digest.hexdigest()


@contextmanager
def _get(node: Node, path: str) -> Iterator[http.client.HTTPResponse]:
    """Yield a response as a stream: whole backups in memory would blur the figures of the clients."""
    try:
        with closing(http.client.HTTPConnection("127.0.0.1", node.http_port, timeout=PATIENCE_SECONDS)) as connection:
            connection.request("GET", path)
            with connection.getresponse() as response:
                if response.status != 200:
                    raise Failed(f"status {response.status}", response.read().decode())
                yield response
    except (OSError, http.client.HTTPException) as error:
        raise Failed(type(error).__name__, error) from error
