"""The offline tools treat an unreadable block as damage, and name its file."""

import errno
import gzip
import io
import os
from pathlib import Path

import pytest

from hraft.cli.backup.backup_reading import _copy_uncompressed
from hraft.errors import LogCorrupted
from hraft.kv.commands import Set, encode_command
from tests.cli.offline_samples import Made, run
from tests.support.bad_blocks import BLOCK_BYTES, make_unreadable


@pytest.fixture
def made(tmp_path):
    return Made(tmp_path / "node", snapshot_index=10)


def test_verify_reports_an_unreadable_snapshot_as_harmless_if_the_log_has_its_entries(made, monkeypatch):
    [path] = made.snapshots()
    make_unreadable(monkeypatch, path)
    result = run("log", "verify", made.path)
    assert 0 == result.exit_code
    assert f"harmless: {path} has an unreadable block" in result.stdout


@pytest.mark.parametrize("pattern", ["log/*.jsonl", "log-end.json"])
def test_verify_reports_each_unreadable_file_that_stops_a_start_as_damage(made, monkeypatch, pattern):
    """A start ignores wrong bytes in both of these files, because the snapshot covers the first segment."""
    path = min(Path(made.path).glob(pattern))
    make_unreadable(monkeypatch, path)
    result = run("log", "verify", made.path)
    assert 1 == result.exit_code
    assert f"damaged: {made.path}/{path.relative_to(made.path).as_posix()} has an unreadable block" in result.stdout


def test_cat_fails_if_it_could_not_read_the_end_of_the_log(made, monkeypatch):
    make_unreadable(monkeypatch, made.segments()[-1])
    result = run("log", "cat", made.path)
    assert 0 != result.exit_code
    assert f"{made.segments()[-1]} has an unreadable block" in result.stderr


def test_recover_keeps_the_entries_before_an_unreadable_block(made, monkeypatch):
    made.add(encode_command(Set(b"kept", b"v")), encode_command(Set(b"lost", b"v" * 2 * BLOCK_BYTES)))
    make_unreadable(monkeypatch, made.segments()[-1], BLOCK_BYTES)
    result = run("recover", made.path)
    assert "up to entry 21 " in result.output
    assert f"{made.segments()[-1]} has an unreadable block" in result.output


@pytest.mark.parametrize("pattern", ["snapshots/*.jsonl", "log-end.json", "node.json"])
def test_recover_keeps_all_keys_if_another_file_is_unreadable(made, monkeypatch, tmp_path, pattern):
    expected = run("log", "replay", made.path).stdout
    make_unreadable(monkeypatch, min(Path(made.path).glob(pattern)))
    assert 0 == run("recover", made.path, str(tmp_path / "new"), "--raddr", "h1:1").exit_code
    assert expected == run("log", "replay", str(tmp_path / "new")).stdout


def test_restore_names_an_unreadable_backup(made, monkeypatch, tmp_path):
    [path] = made.snapshots()
    make_unreadable(monkeypatch, path)
    result = run("restore", path, str(tmp_path / "new"))
    assert f"{path} has an unreadable block" in result.stderr
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("readable", [b"", b'{"format":1', b'{"format":1}\n', gzip.compress(b'{"format":1}\n', mtime=0)[:-8]])
def test_an_unreadable_stream_is_named(readable):
    class Failing(io.BytesIO):
        def readinto(self, buffer):
            if count := super().readinto(buffer):
                return count
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    with pytest.raises(LogCorrupted, match="stdin has an unreadable block"):
        _copy_uncompressed(io.BufferedReader(Failing(readable)), io.BytesIO(), "stdin")
