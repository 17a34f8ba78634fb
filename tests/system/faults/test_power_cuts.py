"""Power failures of all nodes at once, on a file system that loses unsynced data."""

import os
from pathlib import Path

import pytest

from tests.support.processes import ProcessCluster
from tests.system.faults.mounts import forgetful_disk
from tests.system.faults.power_cuts import WRITES_COUNT, power_cuts
from tests.system.faults.requirements import needs_fuse

pytestmark = [pytest.mark.integration, needs_fuse]


@pytest.mark.scenario("D14")
@pytest.mark.parametrize(("how", "seed"), [("none", 0), ("some", 1)])
def test_nothing_promised_is_lost(cluster: ProcessCluster, tmp_path: Path, how: str, seed: int) -> None:
    """Acknowledged writes were synced on a majority, so they survive two power failures under load and during snapshots."""
    assert all(count >= WRITES_COUNT for count in power_cuts(cluster, tmp_path / "disk", how, seed, count=2))


def test_the_disk_forgets(tmp_path: Path) -> None:
    """Check the simulated disk itself: unsynced data and names are lost, in each directory separately."""
    with forgetful_disk(tmp_path / "disk", "none", 0) as disk:
        below = disk.folder / "below"
        below.mkdir()
        sync(disk.folder)
        for name in ("kept", "half", "unsynced", "unnamed"):
            descriptor = os.open(below / name, os.O_CREAT | os.O_RDWR)
            os.pwrite(descriptor, b"synced", 0)
            if name != "unsynced":
                os.fdatasync(descriptor)
            if name == "half":
                os.pwrite(descriptor, b", and more", 6)
            os.close(descriptor)
            if name == "unsynced":
                sync(below)
        sync(disk.folder)
        os.rename(below / "kept", below / "renamed")
        assert ["half", "renamed", "unnamed", "unsynced"] == sorted(os.listdir(below))
        assert b"synced, and more" == (below / "half").read_bytes()
        disk.cut_power()
        with pytest.raises(OSError, match="Input/output error"):
            os.listdir(below)
        disk.bring_power_back()
        found = {path.name: path.read_bytes() for path in below.iterdir()}
        assert {"kept": b"synced", "half": b"synced", "unsynced": b""} == found


def sync(folder: Path) -> None:
    """Sync a directory."""
    descriptor = os.open(folder, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def test_a_deleted_file_can_be_truncated_while_it_is_open(tmp_path: Path) -> None:
    """A node frees the space of an old snapshot in this way."""
    with forgetful_disk(tmp_path / "disk", "none", 0) as disk, (disk.folder / "file").open("w+b", buffering=0) as file:
        file.write(b"four")
        (disk.folder / "file").unlink()
        file.truncate(2)
        assert b"fo" == os.pread(file.fileno(), 4, 0)
