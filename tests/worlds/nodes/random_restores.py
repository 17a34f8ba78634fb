"""Generates the commands of restores into the running cluster, with random contents."""

from collections.abc import Sequence
from random import Random

from msgspec import json

from hraft.cli.backup.restore_steps import parts_of
from hraft.kv.commands import BeginRestore, ExpireLeases, FinishRestore, GrantLease, Simple, UploadBackup
from hraft.kv.records import Record
from hraft.kv.results import LeaseGranted, NotDone, Result
from hraft.kv.snapshot_lines import LeaseLine, key_line
from hraft.kv.upload import UploadLine

#: The numbers after a restore leave room for this many log entries and revisions during the restore.
_GAP_COUNT = 10_000


class RandomRestores:
    """Generates one restore after another. A step is repeated until its result is passed to `applied`."""

    def __init__(self, random: Random, keys: Sequence[bytes], values: Sequence[bytes], ttl_seconds: int) -> None:
        self._random = random
        self._keys = keys
        self._values = values
        self._grant = GrantLease(ttl_seconds, "restore")
        self._revision = 0
        #: The steps that the present restore still needs.
        self._steps: list[Simple] = []
        self._begin: BeginRestore | None = None
        #: The lease of the last restore that has finished.
        self._last_upload = 0

    @property
    def is_running(self) -> bool:
        return bool(self._steps)

    def step(self) -> Simple:
        """Return the next step. Begin a restore if none is running."""
        if not self._steps:
            self._steps = [self._grant]
        return self._steps[0]

    def applied(self, command: Simple, result: Result) -> None:
        """Record the result of any command."""
        self._revision = max(self._revision, getattr(result, "revision", 0))
        if self._begin is not None and self._revision >= self._begin.revision:
            self._last_upload = self._begin.lease
        if not self._steps or command != self._steps[0]:
            return
        if isinstance(result, NotDone):
            if not result.code.startswith(("session_", "serial_")):
                self._steps = []
        elif isinstance(result, LeaseGranted):
            self._steps = self._plan(result.lease)
        elif not isinstance(command, FinishRestore) or self._last_upload == command.lease:
            self._steps.pop(0)

    def _plan(self, lease: int) -> list[Simple]:
        random = self._random
        lineage = random.choice(("", "", "", "another"))
        replaces_users = bool(lineage) and random.random() < 0.5
        revision = self._revision + _GAP_COUNT
        first_id = lease + _GAP_COUNT
        self._begin = BeginRestore(
            lease, revision, first_id, random.randrange(2), self._last_upload, lineage, replaces_users, bool(lineage)
        )

        # The first key has a time to live.
        lines = [UploadLine(lease=LeaseLine(first_id, self._grant.ttl_seconds, "", ends_without_keys=True))]
        for number, key in enumerate(random.sample(self._keys, random.randint(1, len(self._keys)))):
            record = Record(random.choice(self._values), 1, revision, 1, 0 if number else first_id)
            lines.append(UploadLine(key=key_line(key, record)))
        steps: list[Simple] = [self._begin]
        size_bytes = 0
        for part in parts_of(map(json.encode, lines), random.choice((300, 10_000))):
            steps.append(UploadBackup(lease, size_bytes, part))
            size_bytes += len(part)
        steps.append(FinishRestore(lease, size_bytes))
        if lineage:  # This ends the lease of the gate, which would refuse many of the other commands.
            steps.append(ExpireLeases((first_id + 1,)))
        return steps
