"""The checks of `hraft doctor --dir`, which inspect a data directory.

While a node uses the directory, the contents of its files are not checked, because they keep changing.
"""

import os
import stat
from collections.abc import Callable, Iterator
from contextlib import suppress
from glob import escape, glob
from typing import Final

from hraft.cli.backup.data_directory import Contents, diagnose_contents, held, read_contents
from hraft.cli.operating.doctor.findings import Finding, Level
from hraft.cli.operating.doctor.machines import LOW_DISK_BYTES
from hraft.cli.printing import counted, mebibytes
from hraft.errors import DirectoryUnusable, HraftError, format_error
from hraft.limits import DISK_RESERVE_BYTES, SNAPSHOT_ENTRIES_COUNT
from hraft.operating_system.files import HAS_MODES, disk_space, user_id
from hraft.storage.directory import DataDirectory, ways_out_of_lost_data

_DAY_SECONDS: Final = 24 * 3600
#: The following dicts map file system types to the reason why they are unsuitable for the Raft log.
_FORGETFUL: Final = dict.fromkeys(("tmpfs", "ramfs", "devtmpfs"), "it is stored in memory and lost when the machine stops")
_REMOTE: Final = dict.fromkeys(
    ("nfs", "nfs4", "cifs", "smb3", "fuse.sshfs", "9p", "ceph", "fuse.glusterfs"),
    "it is a network file system: fsync is slow, and may not be reliable",
)
_LAYERED: Final = dict.fromkeys(("overlay", "aufs"), "it is the writable layer of a container and is deleted with it")
_UNFIT: Final = {**_FORGETFUL, **_REMOTE, **_LAYERED}


def findings_of_directory(directory: str, wall: Callable[[], float], mounts: str = "/proc/self/mounts") -> list[Finding]:
    """Run all checks on a data directory, and return their findings.

    `wall` returns the wall clock time. `mounts` is the path of the system's mount table.
    """
    path = os.path.abspath(os.path.expanduser(directory))
    if not os.path.isdir(path):
        return [Finding(Level.PROBLEM, "directory", path, seen="not a directory", advice="pass the data directory of a node")]
    try:
        return [*_rights(path), *_file_system(path, mounts), *_room(path), *_contents(path, wall)]
    except OSError as error:
        return [
            Finding(Level.PROBLEM, "directory", path, seen=format_error(error), advice="run this command as the user of the node")
        ]


def _rights(path: str) -> Iterator[Finding]:
    if not HAS_MODES:
        return
    found = os.stat(path)
    mode = stat.S_IMODE(found.st_mode)
    lock = f"{path}/lock"
    node_user_id = os.stat(lock).st_uid if os.path.exists(lock) else found.st_uid
    if user_id() not in (0, node_user_id):
        advice = "run this command as the user of the node"
        yield Finding(Level.WARNING, "rights", path, seen="it belongs to another user", advice=advice)
    elif node_user_id != 0 and (foreign := _file_of_another_user(path, node_user_id)):
        seen = f"{foreign} belongs to another user than the node, which cannot open it"
        yield Finding(Level.PROBLEM, "rights", path, seen=seen, advice=f"chown -R {node_user_id} {path}")
    elif found.st_uid != node_user_id:
        yield _rights_of_volume(path, mode)
    elif mode & 0o077:
        seen = f"other users can access it (mode {mode:04o}), and it contains all keys and values"
        yield Finding(Level.WARNING, "rights", path, seen=seen, advice=f"chmod 700 {path}")
    elif node_user_id == 0:
        yield Finding(Level.OK, "rights", path, seen="only root can access it, so a node of another user cannot")
    else:
        yield Finding(Level.OK, "rights", path, seen="only its owner can access it")


def _file_of_another_user(path: str, node_user_id: int) -> str | None:
    """Return the path of a data file or subdirectory that the node cannot write to because another user owns it, or None."""
    for pattern in ("*.json", "log", "log/*.json*", "snapshots", "snapshots/*.jsonl"):
        for file in glob(f"{escape(path)}/{pattern}"):
            with suppress(FileNotFoundError):  # A running node may have deleted the file meanwhile.
                found = os.stat(file)
                if found.st_uid != node_user_id and not found.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
                    return file
    return None


def _rights_of_volume(path: str, mode: int) -> Finding:
    """Check the permissions of a directory that the node uses but does not own, such as a Kubernetes volume with fsGroup.

    The node cannot change the mode of such a directory, and mode 700 would lock the node out. So the permissions of the files in
    the directory must protect the data.
    """
    if mode & stat.S_IWOTH:
        seen = f"all users can replace the files in it (mode {mode:04o})"
        advice = f"as its owner, give it to the group of the node, and run chmod g+rwx,o-rwx {path}"
        return Finding(Level.WARNING, "rights", path, seen=seen, advice=advice)
    readable = []
    for entry in os.scandir(path):
        with suppress(FileNotFoundError):  # A running node may have deleted the file meanwhile.
            if entry.stat().st_mode & stat.S_IRWXO:
                readable.append(entry.path)
    if readable and mode & stat.S_IXOTH:
        seen = "all users can access files in it, and it contains all keys and values"
        return Finding(Level.WARNING, "rights", path, seen=seen, advice=f"chmod o-rwx {' '.join(sorted(readable))}")
    return Finding(Level.OK, "rights", path, seen="only the node, its group and the owner of the directory can access its files")


def _file_system(path: str, mounts: str) -> Iterator[Finding]:
    kind = _kind_of_file_system(path, mounts)
    if kind in _UNFIT:
        advice = "store the data on a local disk"
        yield Finding(Level.WARNING, "file system", path, seen=f"{kind}: {_UNFIT[kind]}", advice=advice)
    elif kind:
        yield Finding(Level.OK, "file system", path, seen=kind)


def _kind_of_file_system(path: str, mounts: str) -> str:
    """Return the type of the file system that contains `path`, or "" if the mount table `mounts` cannot be read."""
    real = os.path.realpath(path)
    best, kind = "", ""
    try:
        with open(mounts, encoding="utf-8", errors="replace") as table:
            for line in table:
                fields = line.split(" ")
                if len(fields) < 3:
                    continue
                point = fields[1].replace("\\040", " ").rstrip("/")
                # The longest mount point wins. Of two mounts at the same path, the last one wins (`>=`), because it hides the
                # first.
                if (real == point or real.startswith(f"{point}/")) and len(point) >= len(best):
                    best, kind = point, fields[2]
    except OSError:
        return ""
    return kind


def _room(path: str) -> Iterator[Finding]:
    disk = disk_space(path)
    free_bytes = disk.free_bytes
    seen, advice = f"{mebibytes(free_bytes)} free", "free disk space: docs/reference/errors.md#disk_full"
    if free_bytes <= DISK_RESERVE_BYTES:
        seen += f", writes are rejected below {mebibytes(DISK_RESERVE_BYTES)}"
        yield Finding(Level.PROBLEM, "room", path, seen=seen, advice=advice)
    elif free_bytes < LOW_DISK_BYTES:
        yield Finding(Level.WARNING, "room", path, seen=seen, advice=advice)
    else:
        yield Finding(Level.OK, "room", path, seen=seen)
    if not disk.has_free_inodes:
        yield Finding(Level.PROBLEM, "room", path, seen="cannot create files: no free inodes", advice="delete files on this disk")


def _contents(path: str, wall: Callable[[], float]) -> Iterator[Finding]:
    try:
        with held(path):
            contents = read_contents(path)
    except DirectoryUnusable as error:
        if isinstance(error.__cause__, BlockingIOError):
            yield Finding(Level.OK, "lock", path, seen="in use by a running node, so its contents were not checked")
            return
        yield Finding(
            Level.PROBLEM, "contents", path, seen=str(error), advice="pass the data directory of a node, or replace this node"
        )
        return
    except HraftError as error:
        yield Finding(Level.PROBLEM, "contents", path, seen=str(error), advice=f"run hraft log verify {path}")
        return
    yield Finding(Level.OK, "lock", path, seen="not in use by a node")
    verdicts = diagnose_contents(contents)
    for verdict in verdicts:
        yield Finding(
            Level.PROBLEM if verdict.is_damage else Level.WARNING, "contents", path, seen=verdict.problem, advice=verdict.advice
        )
    if not any(verdict.is_damage for verdict in verdicts):
        yield Finding(Level.OK, "contents", path, seen=_in_short(contents))
    yield from _pause(path, contents)
    yield from _snapshot(path, contents, wall)


def _pause(path: str, contents: Contents) -> Iterator[Finding]:
    """Report a first node that has paused without its data. The record counts only while the node is the sole member."""
    directory, newest = DataDirectory(path), contents.newest
    directory.identity = contents.identity
    configurations = [each.configuration for each in (newest, *contents.entries_after(newest)) if each and each.configuration]
    if directory.paused_by and configurations and len(configurations[-1].members) == 1:
        seen = f"the node serves no clients, because node {directory.paused_by} expects it to be a member of another cluster"
        advice = ways_out_of_lost_data(f", delete {directory.paused_path}, and start this node")
        yield Finding(Level.PROBLEM, "contents", path, seen=seen, advice=advice)


def _in_short(contents: Contents) -> str:
    size_bytes = sum(segment.size_bytes for segment in contents.segments)
    whose = f"node {contents.identity.node_id} of cluster {contents.identity.cluster_id}"
    count = len(contents.segments)
    log = f"{len(contents.log.entries)} entries in {counted(count, 'segment')}, {mebibytes(size_bytes)}"
    return f"valid, {whose}: {log}"


def _snapshot(path: str, contents: Contents, wall: Callable[[], float]) -> Iterator[Finding]:
    newest = contents.newest
    after_count = len(contents.entries_after(newest)) if newest is not None else len(contents.log.entries)
    seen = f"{after_count} entries since the last snapshot"
    if newest is None:
        seen = f"no snapshot yet, {after_count} entries"
    else:
        name = next(each.name for each in contents.snapshots if each.snapshot == newest)
        age_seconds = max(0.0, wall() - os.stat(f"{path}/snapshots/{name}").st_mtime)
        days = age_seconds / _DAY_SECONDS
        seen += f", which is {f'{days:.0f} days' if days >= 2 else f'{age_seconds / 3600:.0f} hours'} old"
    if after_count > 2 * SNAPSHOT_ENTRIES_COUNT:
        advice = "check the log of the node for the reason; until the next snapshot, every start reads all these entries"
        yield Finding(Level.WARNING, "snapshot", path, seen=seen, advice=advice)
    else:
        yield Finding(Level.OK, "snapshot", path, seen=seen)
