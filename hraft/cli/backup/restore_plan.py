"""Plans a restore into a running cluster: what it changes, whether it is allowed, and what must be uploaded.

`hraft.kv.restore` has the rules that the nodes follow. This module does no I/O.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from math import ceil
from typing import Final

from msgspec.structs import replace

from hraft.checkpoints import is_as_far, is_checkpoint
from hraft.cli.backup.new_numbers import new_numbers
from hraft.cli.backup.store_copy import Copy
from hraft.cli.printing import counted, shortened
from hraft.kv.commands import TO_THE_LAST, BeginRestore
from hraft.kv.deadlines import NOT_STARTED
from hraft.kv.keyspace import Keyspace
from hraft.kv.leases import Lease
from hraft.kv.lost_locks import disowned
from hraft.kv.records import Record
from hraft.kv.restore import survives
from hraft.kv.snapshot_lines import LeaseLine, key_line
from hraft.kv.upload import UploadLine, UploadLines
from hraft.lock_keys import lock_of
from hraft.node_status import MemberRoom
from hraft.storage.storage import INDEX_NANOSECONDS

#: The new ids and the new revision leave room for this many writes during the restore, plus one for each key.
_SPARE_WRITES_COUNT: Final = 100_000
#: A node's memory holds three copies of a store of the safe size. During a restore, a follower that receives a snapshot holds the
#: present data and the upload twice. So the two together may have this many times the safe size.
_SAFE_SIZES_COUNT: Final = 1.5
_EXAMPLES_COUNT: Final = 3


@dataclass(frozen=True, slots=True)
class RestoreOptions:
    """The options --other-cluster and --no-users."""

    accepts_other_cluster: bool = False
    keeps_users: bool = False


class _Keys:
    """Counts keys, and remembers the first few."""

    def __init__(self) -> None:
        self.count = 0
        self._examples: list[bytes] = []

    def add(self, key: bytes) -> None:
        self.count += 1
        if self.count <= _EXAMPLES_COUNT:
            self._examples.append(key)

    def describe(self, verb: str, kind: str = "") -> str:
        text = f"{verb} {counted(self.count, 'key')}{kind}"
        if self.count:
            text += f": {', '.join(map(shortened, self._examples))}"
        return f"{text}, ..." if self.count > _EXAMPLES_COUNT else text


class _Changes:
    """What a restore does to the keys, and the size of the store after it."""

    def __init__(self) -> None:
        self.deleted = _Keys()
        self.changed = _Keys()
        self.added = _Keys()
        self.kept_leased = _Keys()
        self.kept_checkpoints = _Keys()
        #: The checkpoints that come from the backup, although their jobs may have run since.
        self.earlier_checkpoints = _Keys()
        #: The number of keys that come from the backup.
        self.restored_count = 0
        self.size_bytes = 0


class RestorePlan:
    """The restore of `backup` into the cluster whose data is `present`."""

    def __init__(self, backup: Copy, present: Copy, options: RestoreOptions) -> None:
        self.backup = backup
        self.present = present
        self._options = options
        #: Whether the cluster takes the place of another one, as opposed to replacing only its data.
        self.is_foreign = backup.lineage != present.lineage
        # Compare the whole ids. A staging copy has the lineage of production, but its backups do not belong there.
        self._is_own = backup.cluster_id == present.cluster_id
        # If this cluster replaces a lost one, its users may come from an older backup of that cluster, with revoked tokens.
        is_of_lost_cluster = not self._is_own and present.lineage != present.cluster_id[:16]
        self._replaces_users = (self.is_foreign or is_of_lost_cluster) and not options.keeps_users

    # --- what changes ----------------------------------------------------------------------------

    def _is_restored(self, record: Record) -> bool:
        """Return whether a record of the backup is uploaded."""
        if not record.lease:
            return True
        lease = self.backup.store.lease(record.lease)
        return lease is not None and (lease.ends_without_keys or self.is_foreign)

    def _saved(self, key: bytes) -> Record | None:
        """Return the record that is uploaded for a key, or None."""
        record = self._deleted_checkpoints.get(key) or self.backup.store.get(key)
        return record if record is not None and self._is_restored(record) else None

    def _saved_records(self) -> Iterator[tuple[bytes, Record]]:
        for key, record in self.backup.store._keyspace.table.range(b"", TO_THE_LAST):
            if self._is_restored(record) and key not in self._deleted_checkpoints:
                yield key, record
        yield from self._deleted_checkpoints.items()

    @cached_property
    def _deleted_checkpoints(self) -> dict[bytes, Record]:
        """The checkpoints that were deleted or overwritten since the backup, as far as the cluster's history still has them.

        They are uploaded in place of the backup's, so that a script that has deleted a whole prefix lets no job run again.
        """
        present = self.present.store._keyspace
        last_records: dict[bytes, Record] = {}
        # The revision of another cluster's backup says nothing about the order of this cluster's changes.
        backup_revision = self.backup.store.revision if self._is_own else 0
        for event in present.history.events():
            if event.revision <= backup_revision:
                continue
            if event.record is not None and is_checkpoint(event.key, event.record.value):
                last_records.pop(event.key, None)
            elif event.previous is not None and not event.previous.lease and is_checkpoint(event.key, event.previous.value):
                last_records[event.key] = event.previous
        found = {}
        for key, record in last_records.items():
            saved = self.backup.store.get(key)
            # Any other value in the backup shows that this key is a setting, which only looked like a checkpoint for a while.
            is_job = saved is None or (not saved.lease and is_checkpoint(key, saved.value))
            if is_job and survives(present, key, record, saved, keeps_leases=False):
                found[key] = record
        return found

    @cached_property
    def changes(self) -> _Changes:
        """What the restore would do to the keys, if the cluster accepted no more writes."""
        backup, present, changes = self.backup.store, self.present.store, _Changes()
        for key, record in self._saved_records():
            changes.restored_count += 1
            changes.size_bytes += backup.size_of(key, record)
            stored = present.get(key)
            if stored is None:
                changes.added.add(key)
            is_job = not record.lease and key not in self._deleted_checkpoints and is_checkpoint(key, record.value)
            if is_job and (stored is None or not is_as_far(key, stored.value, record.value)):
                changes.earlier_checkpoints.add(key)
        for key, record in present._keyspace.table.range(b"", TO_THE_LAST):
            saved = self._saved(key)
            if survives(present._keyspace, key, record, saved, keeps_leases=not self.is_foreign):
                if saved is None:
                    changes.size_bytes += present.size_of(key, record)
                if record.lease:
                    changes.kept_leased.add(key)
                elif saved is None or saved.value != record.value:
                    changes.kept_checkpoints.add(key)
            elif saved is None:
                changes.deleted.add(key)
            elif saved.value != record.value:
                changes.changed.add(key)
        return changes

    def summary(self) -> Iterator[str]:
        """Yield a line for each effect of the restore, as the continuation of "the restore will"."""
        changes = self.changes
        yield changes.deleted.describe("delete")
        yield changes.changed.describe("change")
        yield changes.added.describe("add")
        if changes.kept_leased.count:
            yield changes.kept_leased.describe("keep", " of locks and leases")
        if changes.kept_checkpoints.count:
            yield changes.kept_checkpoints.describe("keep", " with the later progress of a job")
        if changes.earlier_checkpoints.count:
            yield changes.earlier_checkpoints.describe("take", " with a job's progress from the backup, so the job may run again")
        if self.is_foreign:
            yield f"end all locks and leases, and take the place of cluster {self.backup.cluster_id}"
        if self._replaces_users and self.backup.store.users:
            yield f"take the users from the backup, including tokens that were revoked since: {_user_names(self.backup)}"
        elif self._replaces_users and self.present.store.users:
            yield f"remove the users, because the backup has none: {_user_names(self.present)}"
        else:
            yield "leave the users as they are"

    # --- whether it is allowed -------------------------------------------------------------------

    def refusal(self, has_logins: bool, members: list[MemberRoom]) -> str:
        """Return why the backup must not be restored, as the continuation of its name, or an empty string."""
        backup, present = self.backup, self.present
        if not self._is_own and present.store.revision and not self._options.accepts_other_cluster:
            whose = f"is a backup of cluster {backup.cluster_id}, but cluster {present.cluster_id} has been in use"
            return f"{whose}; check the file and the endpoints, and if both are right, pass --other-cluster"
        # The undoing of a restore into an empty cluster may remove the users that the restore has brought.
        is_undoing = self._is_own and not backup.store.users
        if self._replaces_users and present.store.users not in ({}, backup.store.users) and not is_undoing:
            problem = f"would replace the users of this cluster ({_user_names(present)})"
            to_replace = "to use the backup's users and tokens, remove these first with `hraft users remove`"
            return f"{problem}; {to_replace}, and to keep them, pass --no-users"
        if self._replaces_users and backup.store.users and not has_logins:
            return "has users, but this cluster requires no login; start its nodes with --auth, or pass --no-users"
        return next(filter(None, map(self._lack_of_room, members)), "")

    def _lack_of_room(self, member: MemberRoom) -> str:
        size_bytes = self.changes.size_bytes
        if member.quota_bytes is not None and size_bytes > member.quota_bytes:
            quota = f"the quota of {member.name} is {member.quota_bytes / 2**20:g} MiB"
            return f"needs {size_bytes / 2**20:.1f} MiB, but {quota}; restart the nodes with a higher --quota-mib"
        journals = self.backup.store._keyspace.journals.by_prefix.values()
        both_bytes = self.present.store.size_bytes + size_bytes + sum(journal.size_bytes for journal in journals)
        if member.safe_size_bytes is not None and both_bytes > _SAFE_SIZES_COUNT * member.safe_size_bytes:
            room = f"the memory of {member.name} has room for {_SAFE_SIZES_COUNT * member.safe_size_bytes / 2**20:g} MiB"
            way_out = "delete keys first, give the nodes more memory, or restore into a DIRECTORY"
            return f"and the present data have {both_bytes / 2**20:.1f} MiB together, but {room}; {way_out}"
        return ""

    # --- what is uploaded ------------------------------------------------------------------------

    def first_step(self, lease: int, time_seconds: float) -> BeginRestore:
        """Return the command that begins the restore. `lease` was just granted by the cluster, whose time is `time_seconds`."""
        copies = self.backup, self.present
        # The cluster's ids can be slightly ahead of this clock, if it has restored a backup a moment ago.
        lowest_id = lease + _SPARE_WRITES_COUNT + sum(copy.store.count() for copy in copies)
        now_nanoseconds = max(int(time_seconds * 1e9), lowest_id * INDEX_NANOSECONDS)
        ids, revisions = zip(*(new_numbers(copy.last_id, copy.store.revision, now_nanoseconds) for copy in copies), strict=True)
        return BeginRestore(
            lease,
            revision=max(revisions),
            first_id=max(ids),
            time_seconds=int(time_seconds),
            after_upload=self.present.store._keyspace.origin.upload,
            lineage=self.backup.lineage if self.is_foreign else "",
            replaces_users=self._replaces_users,
            is_other_cluster=not self._is_own,
        )

    def lines(self, begin: BeginRestore) -> UploadLines:
        """Return the lines to upload. Each key gets the new revision, so that the revision of no key goes down."""
        store = self.backup.store
        return UploadLines(self._leases_and_keys(begin), store.users if begin.replaces_users else {}, store._keyspace.journals)

    def _leases_and_keys(self, begin: BeginRestore) -> Iterator[UploadLine]:
        for key, record in self._saved_records():
            if not record.lease:
                yield UploadLine(key=key_line(key, replace(record, mod_revision=begin.revision)))
        for new_id, (keyspace, old_id, lease, keys) in enumerate(self._uploaded_leases(), begin.first_id):
            seconds = _remaining_seconds(keyspace, lease)
            yield UploadLine(lease=LeaseLine(new_id, seconds, lease.owner, ends_without_keys=lease.ends_without_keys))
            for key in keys:
                stored = keyspace.table.get(key)
                assert stored is not None
                if lease.ends_without_keys:
                    record = replace(stored, mod_revision=begin.revision, lease=new_id)
                else:
                    key, value = disowned(key, stored.value, old_id, new_id)
                    record = Record(value, begin.revision, begin.revision, 1, new_id)
                yield UploadLine(key=key_line(key, record))

    def _uploaded_leases(self) -> Iterator[tuple[Keyspace, int, Lease, list[bytes]]]:
        """Yield each lease whose keys move to a new lease: its keyspace, its id, the lease, and these keys."""
        backup, present = self.backup.store._keyspace, self.present.store._keyspace
        for lease_id in backup.leases.after(0):
            lease = backup.leases.get(lease_id)
            assert lease is not None
            if lease.keys and (lease.ends_without_keys or self.is_foreign):
                yield backup, lease_id, lease, list(lease.keys)
        if not self.is_foreign:
            return
        # The present holders lose their locks too, and may need longer to notice that than the gate stays closed.
        for lease_id, lease in present.leases.granted.items():
            if keys := [key for key in lease.keys if lock_of(key, lease_id) and not _has_key(backup, key, lease_id)]:
                yield present, lease_id, lease, keys


def _user_names(copy: Copy) -> str:
    return ", ".join(sorted(copy.store.users))


def _has_key(backup: Keyspace, lock_key: bytes, lease_id: int) -> bool:
    """Return whether the backup has a key under the name that a present lock key will have after the restore."""
    new_key, _ = disowned(lock_key, b"", lease_id, 0)
    return backup.table.get(new_key) is not None


def _remaining_seconds(keyspace: Keyspace, lease: Lease) -> int:
    """Return the time that a key with a time to live has left. Any other lease starts over."""
    if lease.deadline_ms == NOT_STARTED:
        return lease.ttl_seconds
    return max(1, ceil((lease.deadline_ms - keyspace.leases.deadlines.time.time_ms) / 1000))
