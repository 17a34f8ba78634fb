"""`hraft export --from-backup` gives the keys that a node of each release listed when it wrote the backup."""

import json

import pytest

from hraft.cli.backup.backup_reading import values_without_lease
from hraft.cli.printing import field_bytes
from tests.releases import RELEASES, unpack_data

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("release", RELEASES)
def test_the_backups_of_a_release_are_read(release, tmp_path):
    expected = json.loads((unpack_data(release, tmp_path) / "expected.json").read_bytes())
    for backup in [tmp_path / "backup.jsonl", *tmp_path.glob("*_backup.jsonl")]:
        pairs = expected[backup.stem.removesuffix("_backup")]["kvs"]
        values = {field_bytes(pair, "key"): field_bytes(pair, "value") for pair in pairs if not pair.get("lease")}
        assert values
        assert values == values_without_lease(str(backup), b"", None)
