"""The file commit.json, which records the id of a log entry that is known to be committed (docs/internals/disk-format.md).

The file is not synced, so writing it is cheap. It only ever refers to an entry that is durable in this node's log, and a damaged
file is ignored. So a crash or a damaged disk can make the file useless, but not harmful.
"""

import re
from zlib import crc32

from hraft.raft.types import ORIGIN, EntryId
from hraft.storage.files import FileSystem, write_all

_NAME = "commit.json"
_NOTE = re.compile(rb'(\{"index":(\d{1,19}),"term":(\d{1,19})),"crc":"([0-9a-f]{8})"\}\n')
_NOTE_BYTES = 256


def write_commit_hint(file_system: FileSystem, directory: str, entry_id: EntryId) -> None:
    """Record `entry_id` in commit.json. If the process is killed meanwhile, either the old or the new file remains."""
    head = b'{"index":%d,"term":%d' % (entry_id.index, entry_id.term)
    temporary = f"{directory}/{_NAME}.writing"
    file = file_system.create(temporary)
    try:
        write_all(file, 0, b'%b,"crc":"%08x"}\n' % (head, crc32(head)))
    finally:
        file.close()
    file_system.rename(temporary, f"{directory}/{_NAME}")


def read_commit_hint(file_system: FileSystem, directory: str) -> EntryId:
    """Return the id of the committed entry that commit.json records, or `ORIGIN` if the file is missing or damaged."""
    try:
        file = file_system.open(f"{directory}/{_NAME}")
    except FileNotFoundError:
        return ORIGIN
    try:
        note = _NOTE.fullmatch(file.read(0, _NOTE_BYTES))
    finally:
        file.close()
    if note is None or b"%08x" % crc32(note[1]) != note[4]:
        return ORIGIN
    return EntryId(int(note[3]), int(note[2]))
