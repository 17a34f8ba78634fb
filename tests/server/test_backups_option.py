"""--backup-keep reaches the scheduled backups of a whole node."""

import pytest

from tests.support.machines import Network
from tests.support.start_orders import host_of


@pytest.mark.slow
@pytest.mark.parametrize(("options", "kept_count"), [((), 24), (("--backup-keep", "2"), 2), (("--backup-keep", "26"), 26)])
def test_backup_keep_decides_how_many_backups_are_kept(tmp_path, options, kept_count):
    backups = tmp_path / "backups"
    written = []
    with Network("backups") as network:
        network.start(host_of(0), tmp_path / "data", "--backup-dir", str(backups), "--backup-interval", "1", *options)
        network.run(5.0)
        for number in range(28):
            network.send(host_of(0), "PUT", f"/v1/kv/{number}")
            network.run(1.5)
            written += sorted(set(backups.glob("*.jsonl")) - set(written))
    assert len(written) >= 28
    assert set(written[-kept_count:]) == set(backups.glob("*.jsonl"))
