"""The note of the last committed entry: it is used as it was written, or not at all."""

import pytest

from hraft.raft.types import ORIGIN, EntryId
from hraft.simulation.machine.disk import SimulatedDisk
from hraft.storage.commit_hint import read_commit_hint, write_commit_hint

NOTED = EntryId(7, 4711)
LOG = f"{SimulatedDisk().root}/log"


def test_any_damage_makes_it_void() -> None:
    """A bit flipped in the index could make entries count as committed that are not."""
    disk = SimulatedDisk()
    disk.make_directory(LOG)
    assert read_commit_hint(disk, LOG) == ORIGIN
    write_commit_hint(disk, LOG, NOTED)
    assert read_commit_hint(disk, LOG) == NOTED
    [(path, data)] = disk.contents().items()
    for offset in range(len(data)):
        for damaged in (data[:offset], data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :]):
            disk.put(path, damaged)
            assert read_commit_hint(disk, LOG) == ORIGIN, damaged


@pytest.mark.parametrize("operation", ["create", "write", "rename"])
def test_a_failed_write_leaves_the_earlier_note(operation: str) -> None:
    """A process that is killed while it writes, or finds no room, has lost nothing."""
    disk = SimulatedDisk()
    disk.make_directory(LOG)
    write_commit_hint(disk, LOG, NOTED)

    def fault(called: str, path: str) -> None:
        if called == operation:
            raise OSError("no room")

    disk.fault = fault
    with pytest.raises(OSError, match="no room"):
        write_commit_hint(disk, LOG, EntryId(7, 4712))
    disk.fault = None
    assert read_commit_hint(disk, LOG) == NOTED
