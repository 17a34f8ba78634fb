"""`Copy`: the contents of a backup in memory."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain, islice

from hraft.cli.backup.snapshot_files import store_lines
from hraft.feature_level import SUPPORTED_LEVEL
from hraft.kv.snapshot import backup_time_seconds
from hraft.kv.store import KeyValueStore


@dataclass(frozen=True, slots=True)
class Copy:
    """The store of a cluster after the log entry `index`. `time_seconds` is the Unix time of the backup, if it records that."""

    cluster_id: str
    index: int
    store: KeyValueStore
    time_seconds: int | None = None

    @property
    def lineage(self) -> str:
        """The part of the id that is equal in all clusters that stem from the same data."""
        return self.store._lineage or self.cluster_id[:16]

    @property
    def last_id(self) -> int:
        """The id that the last log entry would have given to a lease or a session."""
        return self.index + self.store._keyspace.origin.id_offset


def read_copy(path: str) -> Copy:
    """Read and verify a backup of the key-value store. Raises LogCorrupted and FormatUnknown."""
    with store_lines(path) as (layout, lines):
        return Copy(layout.cluster_id, layout.snapshot.index, *decode_store(lines))


def decode_store(lines: Iterator[bytes]) -> tuple[KeyValueStore, int | None]:
    """Return the store in the lines of a backup, and the Unix time of the backup. Raises LogCorrupted."""
    header = list(islice(lines, 1))
    store = KeyValueStore().restored(chain(header, lines))
    store.use_feature_level(SUPPORTED_LEVEL)
    return store, backup_time_seconds(header)
