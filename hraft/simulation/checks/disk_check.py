"""Checks that every start of a node finds on its disk what was saved before, after any crash and with damaged files.

Simulated disks lose writes without fsync, so a save that returns before its data is durable is found at the next start.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from random import Random
from typing import NamedTuple

from hraft.errors import FormatUnknown, LogCorrupted
from hraft.raft.codec import new_entry
from hraft.raft.types import ORIGIN, EntryId, EntryKind, HardState, Save, Snapshot
from hraft.simulation.machine.disk import PowerCut, SimulatedDisk
from hraft.simulation.machine.node import CLUSTER_ID, Observer, SimulatedNode, cut_before_sync
from hraft.simulation.machine.shape import Shape
from hraft.simulation.machine.trace import Violation
from hraft.storage.storage import Recovered, Storage

_KEPT_TERMS_COUNT = 2_000


@dataclass(slots=True)
class ExpectedDisk:
    """What must be durable on one disk: the hard state, the terms of the log's entries, and the newest snapshot.

    `terms` maps indexes to terms. It includes the entry before the first one of the log.
    """

    hard_state: HardState = HardState()
    snapshot_id: EntryId = ORIGIN
    last_index: int = 0
    terms: dict[int, int] = field(default_factory=dict)
    #: The save that is in progress, or that a crash has interrupted.
    pending: Save | None = None

    def holds(self, index: int, term: int) -> bool:
        """Return whether that entry is in the log or covered by the snapshot."""
        if index <= self.snapshot_id.index:
            return True
        return index <= self.last_index and self.terms.get(index) == term

    def save(self, save: Save) -> None:
        """Apply a save that has returned."""
        self.pending = None
        self.hard_state = save.hard_state
        if save.install is not None:
            self.add_snapshot(save.install.snapshot)
            if not save.install.keep_suffix:
                self.last_index = save.install.snapshot.index
                self.terms = {self.last_index: save.install.snapshot.term}
        if save.truncate_from is not None:
            for index in range(save.truncate_from, self.last_index + 1):
                del self.terms[index]
            self.last_index = save.truncate_from - 1
        for entry in save.entries:
            self.terms[entry.index] = entry.term
            self.last_index = entry.index

    def add_snapshot(self, snapshot: Snapshot) -> None:
        """Apply a snapshot that was written. It may be ahead of the log."""
        if snapshot.index > self.snapshot_id.index:
            self.snapshot_id = snapshot.id
        if len(self.terms) > 2 * _KEPT_TERMS_COUNT:  # Bound the memory.
            floor = min(self.snapshot_id.index, self.last_index) - _KEPT_TERMS_COUNT
            self.terms = {index: term for index, term in self.terms.items() if index >= floor}

    def copy(self) -> ExpectedDisk:
        return replace(self, terms=dict(self.terms))

    def matches(self, recovered: Recovered) -> bool:
        """Return whether a start found exactly this, or this with a newer snapshot, which was being written.

        A snapshot that is ahead of the log, or has another entry at its index, replaces the log.
        """
        found = recovered.snapshot.id if recovered.snapshot else ORIGIN
        if found.index < self.snapshot_id.index or (found.index == self.snapshot_id.index and found != self.snapshot_id):
            return False
        entries, last_index, hard_state = recovered.entries, self.last_index, self.hard_state
        if found.index > last_index or (found != ORIGIN and self.terms.get(found.index) != found.term):
            last_index = found.index
            hard_state = hard_state if hard_state.term >= found.term else HardState(found.term)
        found_last_index = entries[-1].index if entries else found.index
        return (
            recovered.hard_state == hard_state
            and found_last_index == last_index
            and all(entry.term == self.terms.get(entry.index) for entry in entries if entry.index > found.index)
        )

    def check(self, recovered: Recovered) -> None:
        """Check what a start has found. Raises Violation."""
        if any(disk.matches(recovered) for disk in self._possible_disks()):
            return
        snapshot = recovered.snapshot.id if recovered.snapshot else ORIGIN
        entries = [entry.id for entry in recovered.entries]
        raise Violation(
            "the disk lost or changed what was saved",
            f"found {recovered.hard_state}, snapshot {snapshot}, {len(entries)} entries {entries[:1]} to {entries[-1:]}; "
            f"expected {self.hard_state}, snapshot {self.snapshot_id}, entries up to {self.last_index}, "
            f"term {self.terms.get(self.last_index)}; interrupted save: {self.pending}",
        )

    def _possible_disks(self) -> Iterator[ExpectedDisk]:
        """Yield what a start may find after a crash during a save: nothing of it, all of it, or only its snapshot."""
        yield self
        if self.pending is not None:
            after = self.copy()
            after.save(self.pending)
            yield after
            if self.pending.install is not None:
                installed = self.copy()
                installed.add_snapshot(self.pending.install.snapshot)
                yield installed

    def reset(self, recovered: Recovered) -> None:
        """Expect from now on what a start has found."""
        self.pending = None
        found = recovered.snapshot.id if recovered.snapshot else ORIGIN
        self.hard_state, self.snapshot_id = recovered.hard_state, found
        self.terms = {found.index: found.term, recovered.base.index: recovered.base.term}
        self.terms.update((entry.index, entry.term) for entry in recovered.entries)
        self.last_index = recovered.entries[-1].index if recovered.entries else found.index


class DiskChecks(Observer):
    """Checks that every start finds what was saved before, and knows what is durable on each disk."""

    def __init__(self) -> None:
        #: By node id, and whether its first disk was replaced by an empty one.
        self._expected: defaultdict[tuple[str, bool], ExpectedDisk] = defaultdict(ExpectedDisk)

    def expected(self, node: SimulatedNode) -> ExpectedDisk:
        """Return what must be on the disk of a node."""
        return self._expected[node.node_id, node.is_wiped]

    def expected_before_wipe(self, node_id: str) -> ExpectedDisk:
        """Return what must be, or was, on the first disk of a node."""
        return self._expected[node_id, False]

    def recovered(self, node: SimulatedNode, recovered: Recovered) -> None:
        expected = self.expected(node)
        expected.check(recovered)
        expected.reset(recovered)

    def saving(self, node: SimulatedNode, save: Save) -> None:
        self.expected(node).pending = save

    def saved(self, node: SimulatedNode, save: Save) -> None:
        self.expected(node).save(save)

    def snapshot_written(self, node: SimulatedNode, snapshot: Snapshot) -> None:
        self.expected(node).add_snapshot(snapshot)

    def check_after_power_cut(self, node: SimulatedNode) -> None:
        """Check what the disk would hold after a power cut now that loses everything without fsync (D14). Raises Violation."""
        self.expected(node).check(_start(node.disk.after_crash(_lose_everything), CLUSTER_ID).log)


# --- damaged files ----------------------------------------------------------------------------------

_DAMAGES_COUNT = 4
_BATCH = b'{"batch":'


class _Found(NamedTuple):
    """What a start finds: the log, and the lines of the snapshot."""

    log: Recovered
    lines: list[bytes]

    def lacks(self, intact: _Found) -> bool:
        """Return whether something of `intact` is lost. The snapshot may be older, and entries that it covers may be missing."""
        entries, covered_index = {entry.index: entry for entry in self.log.entries}, _snapshot_index(self.log)
        return (
            self.log.hard_state != intact.log.hard_state
            or _last_index(self.log) != _last_index(intact.log)
            or (covered_index == _snapshot_index(intact.log) and self.lines != intact.lines)
            or any(entries.get(entry.index) != entry for entry in intact.log.entries if entry.index > covered_index)
        )


def _snapshot_index(log: Recovered) -> int:
    return log.snapshot.index if log.snapshot else 0


def _last_index(log: Recovered) -> int:
    return log.entries[-1].index if log.entries else log.base.index


def check_damaged_copies(disk: SimulatedDisk, cluster_id: str, random: Random) -> None:
    """Flip bits and remove or empty files in copies of a disk. A start must refuse each copy, or find what it finds otherwise.

    The last batch of the log is not damaged, because that can look like a save that a crash interrupted. Raises Violation.
    """
    intact = _start(disk.after_crash(_lose_nothing), cluster_id)
    for _ in range(_DAMAGES_COUNT):
        damaged = disk.after_crash(_lose_nothing)
        damage = random.choice((_flip_bit, _remove_file))(damaged, random)
        try:
            found = damage and _start(damaged, cluster_id)
        except Violation:
            continue
        if found and found.lacks(intact):
            raise Violation("damaged files are detected", f"{disk.root}: {damage}; found {found!r:.400}")


def _start(disk: SimulatedDisk, cluster_id: str) -> _Found:
    """Return what a start finds on a disk. Raises Violation if it refuses the disk."""
    storage = Storage(disk, disk.root, cluster_id)
    with _reporting_refusal():
        log = storage.recover()
        if log.snapshot is None:
            return _Found(log, [])
        with storage.read_snapshot(log.snapshot) as lines:
            return _Found(log, list(lines))


@contextmanager
def _reporting_refusal() -> Iterator[None]:
    """Raise Violation if the storage refuses its disk."""
    try:
        yield
    except (LogCorrupted, FormatUnknown) as error:
        raise Violation("a start can read the disk after a crash", str(error)) from error


def _flip_bit(disk: SimulatedDisk, random: Random) -> str:
    """Flip one bit. Return a description, or "" if there is no bit to flip."""
    contents = disk.contents()
    if not contents:
        return ""
    log = [path for path in contents if "/log/" in path and path.endswith(".jsonl")]
    path = random.choice(list(contents))
    data = bytearray(contents[path])
    end = max(0, data.rfind(_BATCH)) if log and path == log[-1] else len(data)
    if not end:
        return ""
    offset = random.randrange(end)
    data[offset] ^= 1 << random.randrange(8)
    disk.put(path, bytes(data))
    return f"a bit of byte {offset} of {path} was flipped"


def _remove_file(disk: SimulatedDisk, random: Random) -> str:
    """Remove or empty a file. Return a description, or "" if there is none."""
    paths = list(disk.contents())
    if not paths:
        return ""
    path = random.choice(paths)
    if random.random() < 0.5:
        disk.put(path, b"")
        return f"{path} was emptied"
    disk.remove(path)
    return f"{path} was removed"


def without_files(disk: SimulatedDisk, paths: Iterable[str], cluster_id: str) -> SimulatedDisk | None:
    """Return a copy of a disk without these files, or None if a start would refuse it."""
    copy = disk.after_crash(_lose_nothing)
    for path in paths:
        copy.remove(path)
    try:
        _start(copy.after_crash(_lose_nothing), cluster_id)
    except Violation:
        return None
    return copy.after_crash(_lose_nothing)


def _lose_nothing(low: int, high: int) -> int:
    return high - 1


def _lose_everything(low: int, high: int) -> int:
    return low


# --- torn writes ------------------------------------------------------------------------------------


def check_torn_save(disk: SimulatedDisk, cluster_id: str, shape: Shape, random: Random) -> None:
    """Tear a large save on a copy of a disk, and check that later saves survive another power cut (D5). Raises Violation.

    The crashes of a simulation run rarely tear a save. Even then, the next saves usually overwrite the torn batch, which hides a
    start that has not removed it. So the torn batch here is larger than a segment, and the next saves cover only a part of it.
    """
    disk = disk.after_crash(_lose_nothing)
    expected = ExpectedDisk()
    storage = Storage(disk, disk.root, cluster_id, shape.segment_bytes, shape.padding_bytes)
    with _reporting_refusal():
        expected.reset(storage.recover())
    expected.pending = _next_save(expected, 2 * shape.segment_bytes)
    disk.fault = cut_before_sync(0)
    with suppress(PowerCut):
        storage.save(expected.pending)

    disk = disk.after_crash(random.randrange)
    storage = Storage(disk, disk.root, cluster_id, shape.segment_bytes, shape.padding_bytes)
    with _reporting_refusal():
        recovered = storage.recover()
    expected.check(recovered)
    expected.reset(recovered)
    # Two of these saves fill any segment, so at least one new segment follows the segment with the torn batch.
    for _ in range(3):
        save = _next_save(expected, shape.segment_bytes // 2)
        storage.save(save)
        expected.save(save)
    expected.check(_start(disk.after_crash(_lose_everything), cluster_id).log)


def _next_save(expected: ExpectedDisk, size_bytes: int) -> Save:
    """Return a save that appends one entry of about this size, in a new term."""
    term = expected.hard_state.term + 1
    entry = new_entry(expected.last_index + 1, term, EntryKind.COMMAND, b'"%b"' % (b"x" * size_bytes))
    return Save(0, HardState(term), entries=(entry,))
