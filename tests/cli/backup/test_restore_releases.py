"""The backups of all releases can be restored in both ways, and the stored restores of feature level 4 keep their results."""

import json
from base64 import b64decode

import pytest

from hraft.cli.backup.recovery import restore
from hraft.cli.backup.store_copy import read_copy
from hraft.kv.commands import FinishRestore, GrantLease, UploadBackup
from hraft.kv.lost_locks import GATE_REFUSAL
from hraft.limits import DEFAULTS
from tests.releases import LEVEL_4, LINEAGE, RELEASES, unpack_data
from tests.support.restored_stores import OWN_ID, Replicas, read_directory

pytestmark = pytest.mark.integration


def bytes_of(line, name):
    return line[name].encode() if name in line else b64decode(line[f"{name}_base64"])


def saved_values(path):
    """Parse a backup without hraft. Return the values of the keys without a granted lease, and the number of the other keys."""
    _, header, *lines = map(json.loads, path.read_bytes().splitlines())
    keys, leases = lines[: header["keys"]], lines[header["keys"] :][: header["leases"]]
    granted = {lease["lease"] for lease in leases if not lease.get("ends_without_keys")}
    values = {bytes_of(line, "key"): bytes_of(line, "value") for line in keys if line.get("lease") not in granted}
    return values, len(keys) - len(values)


def split_values(store):
    """Return the same as `saved_values` for a store."""
    pairs = store.range()
    values = {key: record.value for key, record in pairs if not record.lease or store.lease(record.lease).ends_without_keys}
    return values, len(pairs) - len(values)


@pytest.mark.scenario("O15")
@pytest.mark.parametrize("release", [*RELEASES, LEVEL_4])
def test_the_backups_of_a_release_are_restored_in_both_ways(release, tmp_path):
    paths = sorted(unpack_data(release, tmp_path / "data").glob("*backup.jsonl"))
    assert paths
    for path in paths:
        values, leased_count = saved_values(path)
        assert values
        backup = read_copy(str(path))
        for cluster_id, expected_leased_count in (backup.lineage + OWN_ID[16:], 0), (OWN_ID, leased_count):
            cluster = Replicas(cluster_id, DEFAULTS, restarts=False)
            cluster.put(b"junk")
            cluster.restore(backup)
            assert split_values(cluster.store.restored(cluster.store.snapshot())) == (values, expected_leased_count)
        restore(str(path), str(tmp_path / path.stem), "a", "127.0.0.1:1")
        assert split_values(read_directory(tmp_path / path.stem).store) == (values, leased_count)


@pytest.fixture(params=[LEVEL_4, *(name for name, release in RELEASES.items() if release.feature_level >= 4)])
def folder(request, tmp_path):
    return unpack_data(request.param, tmp_path)


def expected_of(folder, name):
    return json.loads((folder / "expected.json").read_bytes())[name]


def newest_snapshot(directory):
    return max((directory / "snapshots").glob("*.jsonl")).read_bytes()


def test_a_stored_snapshot_has_an_origin_and_a_gate(folder):
    assert b'"origin":' in newest_snapshot(folder / "level_4_upload")
    assert b'"owner":"after restore"' in newest_snapshot(folder / "level_4_upload")
    cluster = read_directory(folder / "level_4_upload")
    assert cluster.copy().lineage == LINEAGE
    assert cluster.copy().last_id > cluster.gates()[0]
    assert cluster.apply(GrantLease(15)) == GATE_REFUSAL


def test_an_upload_continues_from_a_stored_snapshot(folder):
    assert b'"incomplete_line":' in newest_snapshot(folder / "level_4_upload")
    cluster, rest = read_directory(folder / "level_4_upload"), expected_of(folder, "level_4_upload")["rest"]
    assert cluster.values()[b"setting"] == b"first"
    cluster.apply(UploadBackup(rest["lease"], rest["offset"], rest["data"].encode()))
    cluster.finish(FinishRestore(rest["lease"], rest["offset"] + len(rest["data"])))
    assert cluster.values() == {b"backup/once": b"5", b"db/leader": b"holder", b"expiring": b"second", b"setting": b"second"}
    assert list(cluster.store._keyspace.journals.by_prefix[b"web/"].entries) == [(1, b"web/a")]


def test_a_stored_backup_has_its_time_and_no_upload(folder):
    path = folder / "level_4_upload_backup.jsonl"
    assert b"second" not in path.read_bytes().replace(b"_seconds", b"")
    backup = read_copy(str(path))
    assert backup.lineage == LINEAGE
    assert 0 <= expected_of(folder, "level_4_upload")["time_seconds"] - backup.time_seconds < 60


def test_a_stored_log_with_restores_has_the_same_result(folder):
    directory, expected = folder / "level_4_restore", expected_of(folder, "level_4_restore")
    assert b'{"displaced":' in newest_snapshot(directory)
    log = b"".join(path.read_bytes() for path in (directory / "log").glob("*.jsonl"))
    for operation in (b"restore_begin", b"restore_part", b"restore_finish"):
        assert operation in log
    store = read_directory(directory).store
    assert store.revision == expected["revision"]
    assert [key.decode() for key, _ in store.range()] == [kv["key"] for kv in expected["kvs"]]
    for (_, record), kv in zip(store.range(), expected["kvs"], strict=True):
        assert record.value == kv["value"].encode()
        assert record.mod_revision == kv["mod_revision"]
        assert record.lease == (kv["lease"] or 0)
