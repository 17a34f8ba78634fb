"""Checks that a starting node recovers everything that it had saved, after any crash, and that it detects damaged files.

In a crash, a simulated disk can lose writes that were not fsynced. So if a save returns before its data is durable, the check at
the next start can detect the bug.
"""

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
from hraft.simulation.machine.trace import Violation
from hraft.simulation.machine.world_config import WorldConfig
from hraft.storage.storage import Recovered, Storage

_KEPT_TERMS_COUNT = 2_000


@dataclass(slots=True)
class ExpectedDisk:
    """What must be durable on one disk: the hard state (term and vote), the terms of the log entries, and the newest snapshot.

    `terms` maps log indexes to terms. It also includes the entry that precedes the first entry in the log.
    """

    hard_state: HardState = HardState()
    snapshot_id: EntryId = ORIGIN
    last_index: int = 0
    terms: dict[int, int] = field(default_factory=dict)
    #: The save that is in progress, or that a crash has interrupted.
    pending: Save | None = None

    def holds(self, index: int, term: int) -> bool:
        """Return whether the entry with this index and term is in the log, or is covered by the snapshot."""
        if index <= self.snapshot_id.index:
            return True
        return index <= self.last_index and self.terms.get(index) == term

    def save(self, save: Save) -> None:
        """Update the expected contents after `save` has been written successfully."""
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
        """Update the expected contents after a snapshot has been written. The snapshot may be ahead of the log on disk."""
        if snapshot.index > self.snapshot_id.index:
            self.snapshot_id = snapshot.id
        if len(self.terms) > 2 * _KEPT_TERMS_COUNT:  # Forget the terms of old entries, to limit memory use.
            floor = min(self.snapshot_id.index, self.last_index) - _KEPT_TERMS_COUNT
            self.terms = {index: term for index, term in self.terms.items() if index >= floor}

    def copy(self) -> ExpectedDisk:
        return replace(self, terms=dict(self.terms))

    def matches(self, recovered: Recovered) -> bool:
        """Return whether the data that a node recovered at startup equals the expected contents.

        The recovered snapshot may be newer than expected, because the node may have crashed while writing it. If the snapshot is
        ahead of the log, or conflicts with the log entry at its index, the snapshot is expected to replace the log.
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
        """Raise Violation unless the data that a node recovered at startup is one of the possible contents of this disk."""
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
        """Yield the possible disk contents after a crash.

        If the crash interrupted a save, the disk may have none of that save, all of it, or only its snapshot.
        """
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
        """Replace the expected contents with the data that a node has just recovered at startup."""
        self.pending = None
        found = recovered.snapshot.id if recovered.snapshot else ORIGIN
        self.hard_state, self.snapshot_id = recovered.hard_state, found
        self.terms = {found.index: found.term, recovered.base.index: recovered.base.term}
        self.terms.update((entry.index, entry.term) for entry in recovered.entries)
        self.last_index = recovered.entries[-1].index if recovered.entries else found.index


class DiskChecks(Observer):
    """Tracks what must be durable on each node's disk, and checks that the node recovers it at every start."""

    def __init__(self) -> None:
        #: The expected contents of each disk, keyed by (node id, is_wiped). So a node's original disk and the empty disk that
        #: replaced it are tracked separately.
        self._expected: defaultdict[tuple[str, bool], ExpectedDisk] = defaultdict(ExpectedDisk)

    def expected(self, node: SimulatedNode) -> ExpectedDisk:
        """Return what must be on the disk of a node."""
        return self._expected[node.node_id, node.is_wiped]

    def expected_before_wipe(self, node_id: str) -> ExpectedDisk:
        """Return the expected contents of a node's original disk, even if that disk has since been wiped."""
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
        """Check that the node would recover all saved data if a power cut now lost every unsynced write. Raises Violation."""
        self.expected(node).check(_start(node.disk.after_crash(_lose_everything), CLUSTER_ID).log)


# --- damaged files ----------------------------------------------------------------------------------

_DAMAGES_COUNT = 4
_BATCH = b'{"batch":'


class _Found(NamedTuple):
    """What a starting node reads from its disk: the log, and the lines of the snapshot."""

    log: Recovered
    lines: list[bytes]

    def lacks(self, intact: _Found) -> bool:
        """Return whether any data is lost, compared with `intact`, which was read from the undamaged disk.

        An older snapshot does not count as a loss. Nor do missing entries that the snapshot covers.
        """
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
    """Check that recovery detects damaged files. Raises Violation if it loses data without an error.

    The check makes copies of `disk`, and in each copy flips a bit, or removes or empties a file. Recovery must either reject the
    copy, or lose no data compared with `disk`. No bit is flipped in the last batch of the log, because such damage can
    look like a write that a crash interrupted.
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
    """Read a disk as a starting node does, and return the data. Raises Violation if the storage rejects the disk."""
    storage = Storage(disk, disk.root, cluster_id)
    with _reporting_refusal():
        log = storage.recover()
        if log.snapshot is None:
            return _Found(log, [])
        with storage.read_snapshot(log.snapshot) as lines:
            return _Found(log, list(lines))


@contextmanager
def _reporting_refusal() -> Iterator[None]:
    """Turn the errors with which the storage rejects a corrupt or unknown file into a Violation."""
    try:
        yield
    except (LogCorrupted, FormatUnknown) as error:
        raise Violation("a start can read the disk after a crash", str(error)) from error


def _flip_bit(disk: SimulatedDisk, random: Random) -> str:
    """Flip one random bit of a random file. Return a description of the damage, or "" if no bit was flipped."""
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
    """Remove or empty a random file. Return a description of the damage, or "" if the disk has no files."""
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
    """Return a copy of `disk` without the files `paths`, or None if a starting node would reject that copy."""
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


def check_torn_save(disk: SimulatedDisk, cluster_id: str, shape: WorldConfig, random: Random) -> None:
    """Check that the storage recovers from a torn (partly written) log batch. Raises Violation.

    The check works on a copy of `disk`:

    1. It cuts the power during a large save.
    2. It recovers the storage, and makes a few smaller saves.
    3. It cuts the power again, and checks that the smaller saves have survived.

    The random crashes of a simulation run rarely tear a save. Even when they do, the following saves usually overwrite the torn
    batch, which would hide a recovery that failed to remove the batch. So the torn batch here is larger than a log segment, and
    the following saves overwrite only a part of it.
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
    # Make three saves of half a segment each. Two of them fill any segment, so at least one new segment follows the segment with
    # the torn batch.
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
