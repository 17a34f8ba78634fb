"""Checks after the faults: the cluster recovers, all acknowledged writes are there, and all nodes have the same state."""

import json
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from itertools import combinations
from pathlib import Path
from typing import Any, NamedTuple

from hraft.kv.store import KeyValueStore
from hraft.raft.types import Entry, EntryKind
from hraft.storage.directory import DataDirectory
from hraft.storage.files import LocalFileSystem
from hraft.storage.storage import Storage
from tests.release.chaos.clients import Epoch, Operation, Record
from tests.release.chaos.nodes import Node, Reply

SETTLE_SECONDS = 60.0
_SHOWN_COUNT = 5


def settled(nodes: Sequence[Node]) -> dict[str, Any] | None:
    """Return the leader's status if all nodes are voters, agree on the leader, and have applied the same log completely."""
    statuses = [node.status() for node in nodes]
    if not all(statuses):
        return None
    leader = next((status for status in statuses if status["role"] == "leader"), None)
    if leader is None or len(leader["voters"]) != len(nodes) or leader["learners"]:
        return None
    ends = {(one["term"], one["leader"]["id"], one["last_index"], one["commit_index"], one["applied_index"]) for one in statuses}
    return leader if len(ends) == 1 and leader["last_index"] == leader["applied_index"] else None


def wait_until_settled(nodes: Sequence[Node], seconds: float = SETTLE_SECONDS) -> dict[str, Any] | None:
    """Return the leader's status; None after the timeout."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        status = settled(nodes)
        if status is not None:
            return status
        time.sleep(0.1)
    return None


def describe(nodes: Sequence[Node]) -> str:
    """Return the status of every node, to explain why the cluster does not recover."""
    fields = ("role", "term", "last_index", "commit_index", "applied_index")
    lines = []
    for node in nodes:
        status = node.status()
        statuses = [f"{name}={status[name]}" for name in fields] if status else ["does not answer"]
        if status:
            statuses += [f"leader={status['leader']['id']}", f"voters={len(status['voters'])}"]
        lines.append(f"{node.name}: {' '.join(statuses)}")
    return "; ".join(lines)


def accepts_write(nodes: Sequence[Node], seconds: float) -> bool:
    """Return whether any node acknowledges a new write in time."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        for node in nodes:
            reply = node.ask("POST", "/key", {"after-all-faults": "1"})
            if reply is not None and reply.status == 200:
                return True
        time.sleep(0.05)
    return False


def last_reads(record: Record, nodes: Sequence[Node]) -> list[str]:
    """Read every key with a linearizable read, through alternating nodes, so that the checker sees the final values.

    Nodes may reject requests for a while, since elections happen on a busy machine even without faults.
    """
    wrong, deadline = [], time.monotonic() + SETTLE_SECONDS
    for epoch in record.epochs:
        for place, key in enumerate(epoch.keys):
            node = nodes[(epoch.number + place) % len(nodes)]
            is_ok = False
            while not is_ok:
                operation = record.invoke("last", key, None, epoch)
                reply = node.ask("GET", f"/key/{key}?level=linearizable", seconds=10)
                is_ok = reply is not None and reply.status == 200
                record.close(operation, "ok" if is_ok else "unknown", reply)
                if not is_ok and time.monotonic() > deadline:
                    wrong.append(f"{node.name} does not answer a linearizable read after all faults: {reply}")
                    break
    return wrong


def differences(record: Record, nodes: Sequence[Node]) -> list[str]:
    """Return missing acknowledged writes and differences between nodes. Every key is read from every node's own copy."""
    keys = [key for epoch in record.epochs for key in epoch.keys]
    wrong = []
    with ThreadPoolExecutor(4) as pool:
        for key, value in record.kept.items():
            found = list(pool.map(_reader(key), nodes))
            for node, has in _different(nodes, found, value):
                wrong.append(f"lost: {node.name} has {key} = {has!r}, and {value!r} was acknowledged")
        for key in keys:
            found = list(pool.map(_reader(key), nodes))
            for node, has in _different(nodes, found, found[0]):
                wrong.append(f"unequal: {nodes[0].name} has {key} = {found[0]!r}, {node.name} {has!r}")
    return wrong


def _different(nodes: Sequence[Node], found: Sequence[str | None], value: str | None) -> list[tuple[Node, str | None]]:
    return [(node, has) for node, has in zip(nodes, found, strict=True) if has != value or has is None]


def _reader(key: str) -> Callable[[Node], str | None]:
    def read(node: Node) -> str | None:
        for _ in range(3):
            reply: Reply | None = node.ask("GET", f"/key/{key}?level=stale", seconds=10)
            if reply is not None and reply.status == 200:
                return str(reply.json().get(key))
        return None

    return read


def contradictions(record: Record) -> list[str]:
    """Return the first reasons why the history is not linearizable."""
    wrong = [words for epoch in record.epochs for key in epoch.keys for words in _contradictions(key, epoch.operations)]
    return wrong[:_SHOWN_COUNT]


def _contradictions(key: str, operations: Sequence[Operation]) -> Iterator[str]:
    """Check the history of one key, whose written values are all different.

    If an operation on one value returned before an operation on another value began, the first value was written earlier. A
    history is linearizable exactly if no two values were written before each other (Gibbons and Korach 1997).
    """
    by_value: dict[str | None, list[Operation]] = {None: [Operation("", key, False, None, 0, 0, "ok")]}
    for operation in operations:
        if operation.key == key and not operation.is_read and operation.outcome != "not done":
            by_value[operation.value] = [operation]
    for operation in operations:
        if operation.key == key and operation.is_read and operation.outcome == "ok":
            by_value.setdefault(operation.value, []).append(operation)
    spans = []
    for value, same in by_value.items():
        first_return_ns = min((one.returned_at_ns for one in same if one.outcome == "ok"), default=float("inf"))
        if same[0].is_read or first_return_ns < same[0].invoked_at_ns:
            yield f"{key} was {value!r} before that was written: {same}"
        spans.append((first_return_ns, max(one.invoked_at_ns for one in same), same))
    for (first, last, one), (other_first, other_last, other) in combinations(spans, 2):
        if first < other_last and other_first < last:
            yield f"two values of {key} were written before each other, so a read was stale: {one} and {other}"


def write_history(epochs: Sequence[Epoch], path: Path) -> None:
    """Write one JSON line per operation."""
    with path.open("w", encoding="utf-8") as file:
        for epoch in epochs:
            file.writelines(json.dumps(asdict(operation)) + "\n" for operation in epoch.operations)


# --- on the disks of nodes that have stopped ---------------------------------------------------------


def unequal_disks(nodes: Sequence[Node]) -> list[str]:
    """Check the logs and states of stopped nodes on disk: equal entries at each index, and equal states."""
    entries_at: dict[int, tuple[str, Entry]] = {}
    logs = {node.name: _recovered(node) for node in nodes}
    wrong = []
    for node in nodes:
        entries = logs[node.name].entries
        for entry in entries:
            other, known = entries_at.setdefault(entry.index, (node.name, entry))
            if known != entry:
                wrong.append(f"{other} and {node.name} have different entries at {entry.index}: {known!r:.200} {entry!r:.200}")
    # A request that a fault has delayed may arrive while the nodes stop, so their logs can have different lengths.
    index = max(min(log.last_index for log in logs.values()), *(log.snapshot_index for log in logs.values()))
    hashes = {name: log.hash_at(index) for name, log in logs.items() if log.last_index >= index}
    if len(set(hashes.values())) > 1:
        wrong.append(f"the states on disk differ: {hashes}")
    return wrong[:_SHOWN_COUNT]


class _Disk(NamedTuple):
    """The newest snapshot of a node, and its log."""

    store: KeyValueStore
    snapshot_index: int
    entries: tuple[Entry, ...]

    @property
    def last_index(self) -> int:
        return max([self.snapshot_index, *(entry.index for entry in self.entries[-1:])])

    def hash_at(self, index: int) -> str:
        """Apply the log up to this entry. Can be called once."""
        for entry in self.entries:
            if self.snapshot_index < entry.index <= index and entry.kind is EntryKind.COMMAND:
                self.store.apply(entry.index, entry.command)
        return self.store.state_hash()


def _recovered(node: Node) -> _Disk:
    directory = DataDirectory(str(node.directory))
    directory.open(node.name)
    identity = directory.identity
    assert identity is not None
    storage = Storage(LocalFileSystem(), directory.path, identity.cluster_id)
    try:
        found = storage.recover()
        store, applied = KeyValueStore(), 0
        if found.snapshot is not None:
            with storage.read_snapshot(found.snapshot) as lines:
                store = store.restored(lines)
            applied = found.snapshot.index
        return _Disk(store, applied, tuple(found.entries))
    finally:
        storage.close()
        directory.close()
