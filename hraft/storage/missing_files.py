"""Detects that log or snapshot files are missing from a data directory.

The checks are used both by a starting node and by `hraft log verify`.

If the disk can't read a block (`Input/output error`), `hraft log verify` and `hraft recover` treat it as damage and name the
file. A node exits with 1 if that block is in its log. It drops nothing, so you can simply start it again if the error was
temporary.
"""

from hraft.raft.types import EntryId
from hraft.storage.log import FoundLog
from hraft.storage.log_end import LogEnd


def missing_beginning(path: str, log: FoundLog, covered_index: int, end: LogEnd | None) -> str:
    """Return an error message if entries are missing between the newest valid snapshot and the start of the log.

    `covered_index` is the index of the snapshot's last entry. Return an empty string if there is no gap.
    """
    if log.reaches_index <= covered_index + 1:
        return ""
    gap = (
        f"{path}/log begins with entry {log.reaches_index}, but no valid snapshot in {path}/snapshots covers the entries from "
        f"{covered_index + 1} to {log.reaches_index - 1}"
    )
    if end is not None and int(end.newest_snapshot[:20] or 0) > covered_index:
        return f"{gap}: {path}/snapshots/{end.newest_snapshot} is missing or damaged"
    if not log.segments:  # The oldest segment file contains no valid batch, so there is no segment to name.
        return gap
    first = log.segments[0].name
    if end is not None and "" < end.oldest_segment < first:
        return f"{gap}: {path}/log/{end.oldest_segment} is missing, like all segments before {first}"
    return f"{gap}: a snapshot is missing, or the segment before {first}"


def missing_end(path: str, log: FoundLog, covered_index: int, end: LogEnd | None, committed: EntryId) -> str:
    """Return an error message if the log is shorter than it once was, or an empty string if there is no sign of that.

    The evidence comes from two files: `end` is the content of log-end.json, and `committed` is the entry in commit.json. A data
    directory that an earlier release wrote may lack log-end.json.
    """
    if end is not None and end.batch > log.last_batch:
        found = f"ends with batch {log.last_batch}" if log.last_batch else "has no batch"
        file = f"{path}/log/{end.segment} is missing, damaged or an earlier copy"
        return f"{file}: the log {found}, but had reached batch {end.batch}"
    if committed.index > max(covered_index, log.next_index - 1):
        found = f"the log ends with entry {log.next_index - 1}, but had reached entry {committed.index}"
        file = f"the newest segment in {path}/log" if log.torn is None else f"{path}/log/{log.torn.name}"
        return f"{file} is missing, damaged or an earlier copy: {found}"
    if end is None and covered_index and not log.segments:
        return f"the segments in {path}/log are missing or empty: there is only the snapshot of entry {covered_index}"
    return ""
