"""A store with two replicas and no processes, and the means to restore a backup into it."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

from hraft.cli.backup.data_directory import read_contents, state_at
from hraft.cli.backup.recovery import create_cluster
from hraft.cli.backup.restore_plan import RestoreOptions, RestorePlan
from hraft.cli.backup.store_copy import Copy
from hraft.feature_level import SUPPORTED_LEVEL
from hraft.kv.commands import (
    BeginRestore,
    Command,
    FinishRestore,
    GrantLease,
    Put,
    SetUser,
    Transaction,
    UploadBackup,
    encode_command,
)
from hraft.kv.leases import GATE_OWNER
from hraft.kv.results import Written
from hraft.kv.store import KeyValueStore
from hraft.kv.users import User
from hraft.limits import StoreLimits
from hraft.raft.types import EntryId
from tests.worlds.nodes.store_check import check_restored

OWN_ID = "a" * 32
OTHER_ID = "b" * 32
#: A time in 2027.
NOW_SECONDS = 1_800_000_000
SMALL_SLICES = StoreLimits(restore_slice_count=2, lease_slice_keys_count=1)


class Replicas:
    """`store` keeps running. A second replica restarts from its snapshot after each entry, and must remain equal to the first."""

    def __init__(self, cluster_id: str = OWN_ID, limits: StoreLimits = SMALL_SLICES, *, restarts: bool = True) -> None:
        self.cluster_id = cluster_id
        self.index = 0
        self.store = KeyValueStore(limits)
        self._restarted = KeyValueStore(limits) if restarts else None

    def apply(self, command: Command) -> Any:
        self.index += 1
        line = encode_command(command)
        result = self.store.apply(self.index, line)
        if self._restarted is not None:
            assert self._restarted.apply(self.index, line) == result
            self._restarted = check_restored(self._restarted, SUPPORTED_LEVEL)
            assert list(self._restarted.snapshot()) == list(self.store.snapshot())
        return result

    def put(self, key: bytes, value: bytes = b"", lease: int = 0, ttl_seconds: int = 0) -> None:
        assert self.apply(Transaction(then=(Put(key, value, lease, ttl_seconds=ttl_seconds),))).succeeded

    def grant(self, ttl_seconds: int = 30) -> int:
        return int(self.apply(GrantLease(ttl_seconds)).lease)

    def add_user(self, name: str) -> None:
        assert isinstance(self.apply(SetUser(User(name, "admin"))), Written)

    def values(self) -> dict[bytes, bytes]:
        return {key: record.value for key, record in self.store.range()}

    def copy(self) -> Copy:
        """Return a backup."""
        return Copy(self.cluster_id, self.index, KeyValueStore().restored(self.store.snapshot()))

    def prepare(
        self, backup: Copy, time_seconds: float = NOW_SECONDS, *, keeps_users: bool = False
    ) -> tuple[BeginRestore, bytes]:
        """Return the first step of a restore and the data to upload, as `hraft restore` does."""
        plan = RestorePlan(backup, self.copy(), RestoreOptions(keeps_users=keeps_users))
        begin = plan.first_step(self.grant(), time_seconds)
        return begin, joined_lines(plan.lines(begin))

    def upload(self, backup: Copy, time_seconds: float = NOW_SECONDS, *, keeps_users: bool = False) -> FinishRestore:
        """Begin a restore and upload the backup in three parts. Return the command that finishes the restore."""
        begin, data = self.prepare(backup, time_seconds, keeps_users=keeps_users)
        assert isinstance(self.apply(begin), Written)
        part_bytes = len(data) // 3 + 1
        for offset in range(0, len(data), part_bytes):
            assert isinstance(self.apply(UploadBackup(begin.lease, offset, data[offset : offset + part_bytes])), Written)
        return FinishRestore(begin.lease, len(data))

    def is_finished(self, finish: FinishRestore) -> bool:
        return self.store._keyspace.origin.upload == finish.lease

    def finish(self, finish: FinishRestore) -> None:
        for _ in range(1000):
            assert isinstance(self.apply(finish), Written)
            if self.is_finished(finish):
                return
        raise AssertionError("the restore does not finish")

    def restore(self, backup: Copy, time_seconds: float = NOW_SECONDS, *, keeps_users: bool = False) -> None:
        self.finish(self.upload(backup, time_seconds, keeps_users=keeps_users))

    def gates(self) -> list[int]:
        return [lease_id for lease_id, lease in self.store._keyspace.leases.granted.items() if lease.owner == GATE_OWNER]


def joined_lines(lines: Iterable[bytes]) -> bytes:
    return b"".join(line + b"\n" for line in lines)


def restored_offline(backup: Copy, directory: Path, time_seconds: float = NOW_SECONDS) -> Replicas:
    """Restore a backup into a directory, and return the store that a node would read from there."""
    store = KeyValueStore().restored(backup.store.snapshot())
    last, now_nanoseconds = EntryId(1, backup.index), int(time_seconds * 1e9)
    create_cluster(str(directory), store, last, backup.cluster_id, "a", "127.0.0.1:1", lambda: now_nanoseconds)
    return read_directory(directory)


def read_directory(directory: Path) -> Replicas:
    """Return the store of a data directory after its last log entry."""
    contents = read_contents(str(directory), None)
    state = state_at(contents)
    assert not state.skipped
    replicas = Replicas(contents.identity.cluster_id, restarts=False)
    replicas.store, replicas.index = state.store, state.last.index
    replicas.store.use_feature_level(SUPPORTED_LEVEL)
    return replicas
