"""Client threads that send requests to the cluster and record the responses for the checker.

The keys change every few seconds, so each part of the history can be checked quickly, however long the run is.
"""

import http.client
import json
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from tests.release.chaos.nodes import Connection, Node, Reply

CLIENTS_COUNT = 6
KEYS_COUNT = 5
EPOCH_SECONDS = 10.0
#: Some timeouts are long, so that a request can reach a node before it is suspended and be answered afterwards.
TIMEOUTS_SECONDS = (0.3, 1.0, 5.0)
PAUSE_SECONDS = (0.005, 0.03)
#: Delay after a rejected request, to avoid constant requests to a stopped node.
REFUSED_SECONDS = 0.05
#: One of this number of writes also sets a key that is never written again.
WRITES_PER_KEPT_KEY = 8
KEPT_KEYS_COUNT = 5000
#: The share of the reads that name no `level`. The other reads ask for `linearizable`.
DEFAULT_READS_SHARE = 0.75


@dataclass
class Operation:
    """A read or a write of one key. All written values are different. A value of None means that the key does not exist."""

    client: str
    key: str
    is_read: bool
    value: str | None
    invoked_at_ns: int
    returned_at_ns: float = float("inf")
    #: ok, not done or unknown. An unknown write may have taken effect, or may still do so.
    outcome: str = "unknown"
    #: The node to which a client has sent the request.
    node_name: str = ""
    #: Whether this is a read without `level`, which relies on the default of /key.
    is_default_read: bool = False


@dataclass
class Epoch:
    """The keys of a period, and all operations on them."""

    number: int
    operations: list[Operation] = field(default_factory=list)

    @property
    def keys(self) -> list[str]:
        """There are few keys, so that operations conflict."""
        return [f"epoch{self.number}-key{place}" for place in range(KEYS_COUNT)]


class Record:
    """All responses that the clients of a run received. Thread-safe."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.epochs = [Epoch(0)]
        #: Acknowledged keys that are never written again.
        self.kept: dict[str, str] = {}
        self.outcomes: Counter[str] = Counter()
        self.surprises: list[str] = []
        self.longest_gap_seconds = 0.0
        self._last_write_at: float | None = None

    def begin_epoch(self) -> None:
        """Start a new period with other keys."""
        with self.lock:
            self.epochs.append(Epoch(len(self.epochs)))

    def invoke(self, client: str, key: str, value: str | None, epoch: Epoch) -> Operation:
        """Record a write of `value`, or a read if it is None, before the request is sent."""
        operation = Operation(client, key, value is None, value, time.monotonic_ns())
        with self.lock:
            epoch.operations.append(operation)
        return operation

    def close(self, operation: Operation, outcome: str, answer: Reply | None) -> None:
        """Record the response, or that there was none."""
        operation.returned_at_ns, operation.outcome = time.monotonic_ns(), outcome
        if outcome == "ok" and operation.is_read:
            assert answer is not None
            if answer.headers.get("x-hraft-exists") == "true":
                operation.value = answer.json()[operation.key]
        with self.lock:
            self.outcomes[outcome] += 1
            if outcome == "ok" and not operation.is_read:
                self._written()

    def served_since(self, since_ns: int) -> Counter[tuple[str, str]]:
        """Count the successful operations that began after this time, by node and by kind: "reads" or "writes"."""
        with self.lock:
            return Counter(
                (operation.node_name, "reads" if operation.is_read else "writes")
                for epoch in self.epochs
                for operation in epoch.operations
                if operation.outcome == "ok" and operation.invoked_at_ns > since_ns
            )

    def _written(self) -> None:
        now = time.monotonic()
        if self._last_write_at is not None:
            self.longest_gap_seconds = max(self.longest_gap_seconds, now - self._last_write_at)
        self._last_write_at = now


class Client(threading.Thread):
    """Sends one request after the other until it is stopped. Reads go to any node, and most writes to the expected leader."""

    def __init__(
        self, name: str, record: Record, nodes: Callable[[], Sequence[Node]], seed: str, default_reads_share: float
    ) -> None:
        super().__init__(name=name, daemon=True)
        self._record = record
        self._nodes = nodes
        self._default_reads_share = default_reads_share
        self._chance = random.Random(seed)
        self._is_over = threading.Event()
        self._connections: dict[str, Connection] = {}
        self._leader: Node | None = None
        self._serial = 0

    def stop(self) -> None:
        """Stop after the current request."""
        self._is_over.set()

    def run(self) -> None:
        """Report unexpected exceptions, which would otherwise look like a run without errors."""
        try:
            pause_seconds = 0.0
            while not self._is_over.wait(pause_seconds):
                is_ok = self._operate()
                pause_seconds = self._chance.uniform(*PAUSE_SECONDS) + (0.0 if is_ok else REFUSED_SECONDS)
        except Exception as error:
            self._record.surprises.append(f"{self.name} failed: {error!r}")
        finally:
            for connection in self._connections.values():
                connection.close()

    def _operate(self) -> bool:
        epoch = self._record.epochs[-1]
        key = self._chance.choice(epoch.keys)
        value = kept = body = None
        is_default_read = False
        method, path = "GET", f"/key/{key}?level=linearizable"
        if self._chance.random() < 0.5:
            self._serial += 1
            value = f"{self.name}-{self._serial}"
            pairs = {key: value}
            if self._serial % WRITES_PER_KEPT_KEY == 0 and len(self._record.kept) < KEPT_KEYS_COUNT:
                kept = f"kept-{value}"
                pairs[kept] = value
            method, path, body = "POST", "/key", json.dumps(pairs).encode()
        elif self._chance.random() < self._default_reads_share:
            path, is_default_read = f"/key/{key}", True
        node = self._chance.choice(self._nodes())
        if value is not None and self._leader is not None and self._chance.random() < 0.7:
            node = self._leader
        operation = self._record.invoke(self.name, key, value, epoch)
        operation.node_name = node.name
        operation.is_default_read = is_default_read
        outcome, answer = self._ask(node, method, path, body)
        self._record.close(operation, outcome, answer)
        if outcome == "ok" and kept is not None and value is not None:
            self._record.kept[kept] = value
        self._learn(node, outcome, answer)
        return outcome == "ok"

    def _ask(self, node: Node, method: str, path: str, body: bytes | None) -> tuple[str, Reply | None]:
        """Return the outcome for the client: ok, not done or unknown."""
        seconds = self._chance.choice(TIMEOUTS_SECONDS)
        connection = self._connections.pop(node.name, None)
        if connection is None:
            try:
                connection = Connection(node.network, node.place, seconds)
            except OSError:
                return "not done", None
        try:
            answer = connection.ask(method, path, body, seconds)
        except OSError, http.client.HTTPException:
            connection.close()
            return "unknown", None
        if answer.headers.get("connection", "").lower() == "close":
            connection.close()
        else:
            self._connections[node.name] = connection
        return self._outcome(node, method, path, answer), answer

    def _outcome(self, node: Node, method: str, path: str, answer: Reply) -> str:
        if answer.status == 200:
            return "ok"
        if answer.status not in (421, 503):
            self._record.surprises.append(f"{node.name} answered {method} {path} with {answer.status} {answer.body[:200]!r}")
        if method == "GET":
            return "not done"
        return "not done" if answer.json().get("outcome") == "not done" else "unknown"

    def _learn(self, node: Node, outcome: str, answer: Reply | None) -> None:
        served_by = None if answer is None else answer.headers.get("x-hraft-served-by")
        if served_by is not None:
            self._leader = next((other for other in self._nodes() if other.name == served_by), None)
        elif outcome != "ok" and node is self._leader:
            self._leader = None
