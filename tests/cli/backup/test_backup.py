"""hraft backup: a file appears under its name only when it is whole, and a bad one never takes the place of a good one."""

from __future__ import annotations

import codecs
import errno
import gzip
import json
import lzma
import os
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest

from hraft.client.errors import Unavailable
from hraft.client.results import ClusterView
from hraft.kv.store import KeyValueStore
from hraft.operating_system.files import posix_calls
from hraft.raft.types import Configuration, Snapshot
from hraft.storage.snapshots import encode
from tests.cli.cli_doubles import run
from tests.support.requirements import needs_posix

SNAPSHOT = Snapshot(17, 4, Configuration(voters={"n1": "h:1"}))
WHOLE = b"".join(encode(SNAPSHOT, "c1", KeyValueStore().snapshot()))


class BackupClient:
    """A client whose cluster gives these bytes, and then fails or not."""

    def __init__(self, data: bytes, error: Exception | None = None, leaders: Mapping[str, str | None] | None = None) -> None:
        self.data = data
        self.error = error
        self.leaders = leaders or {}

    async def cluster(self, url: str) -> ClusterView:
        if url not in self.leaders:
            raise Unavailable(f"{url}: connection refused")
        return ClusterView("c1", 4, self.leaders[url], ())

    async def snapshot(self, write: Callable[[bytes], object]) -> None:
        for begin in range(0, len(self.data), 40):
            write(self.data[begin : begin + 40])
        if self.error is not None:
            raise self.error


def test_a_whole_backup(tmp_path: Path) -> None:
    """The file has the bytes that came, and nothing is left beside it."""
    result, out = run(BackupClient(WHOLE), "backup", str(tmp_path / "b"), is_json=True)
    assert (0, WHOLE, ["b"]) == (result.exit_code, (tmp_path / "b").read_bytes(), os.listdir(tmp_path))
    told = json.loads(out)
    assert (17, 4, len(WHOLE)) == (told["index"], told["term"], told["bytes"])


@pytest.mark.parametrize(
    ("client", "code"),
    [
        (BackupClient(WHOLE[:-1]), 1),
        (BackupClient(WHOLE.replace(b"17", b"18", 1)), 1),
        (BackupClient(b""), 1),
        (BackupClient(WHOLE, Unavailable("the answer broke off")), 3),
    ],
    ids=["cut off", "changed", "empty", "a backup was interrupted"],
)
def test_the_last_good_one_stays(tmp_path: Path, client: BackupClient, code: int) -> None:
    """Any failure is one line and an exit code that a cron job notices."""
    (tmp_path / "b").write_bytes(b"the last good one")
    result, _ = run(client, "backup", str(tmp_path / "b"))
    assert (code, 1) == (result.exit_code, result.stderr.count("\n"))
    assert (b"the last good one", ["b"]) == ((tmp_path / "b").read_bytes(), os.listdir(tmp_path))


@pytest.mark.parametrize(
    ("leaders", "advice"),
    [
        ({"http://b:2": None}, "`hraft recover`"),
        ({"http://a:1": None, "http://b:2": "n1"}, "check --endpoints"),
        ({}, "check --endpoints"),
    ],
    ids=["no majority", "one node is cut off", "no node runs"],
)
def test_the_advice_fits_the_state_of_the_cluster(tmp_path: Path, leaders: dict[str, str | None], advice: str) -> None:
    result, _ = run(BackupClient(b"", Unavailable("no response"), leaders), "backup", str(tmp_path / "b"))
    assert 3 == result.exit_code
    assert advice in result.stderr
    assert ("--endpoints" in result.stderr) != ("has no leader" in result.stderr)


def test_a_backup_that_could_not_be_restored(tmp_path: Path) -> None:
    """Its checksum is right, but a later version has written it. The data of an application is not judged."""
    newer = b"".join(encode(SNAPSHOT, "c1", [b'{"store":3,"revision":1,"keys":0,"news":1}']))
    result, _ = run(BackupClient(newer), "backup", str(tmp_path / "b"))
    assert (1, []) == (result.exit_code, os.listdir(tmp_path))
    assert "if a later version of hraft wrote it, use that version" in result.stderr
    assert run(BackupClient(b"".join(encode(SNAPSHOT, "c1", [b'["ada",1]']))), "backup", str(tmp_path / "b"))[0].exit_code == 0


def test_where_nothing_can_be_written(tmp_path: Path) -> None:
    """It fails before any request, with the path and a solution instead of an error number."""
    path = str(tmp_path / "missing" / "b")
    result, _ = run(BackupClient(WHOLE), "backup", path)
    expected = f"hraft: {path}.writing: No such file or directory; create the missing directory, or use another path\n"
    assert (5, expected) == (result.exit_code, result.stderr)


def test_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The system knows an open file by a number only, so its path is added."""

    def pwrite(*_: object) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(posix_calls, "pwrite", pwrite)
    result, _ = run(BackupClient(WHOLE), "backup", str(tmp_path / "b"))
    expected = f"hraft: {tmp_path / 'b.writing'}: No space left on device; free disk space, or use another path\n"
    assert (5, expected) == (result.exit_code, result.stderr)


@needs_posix
def test_planted_files_are_not_reused(tmp_path: Path) -> None:
    """Another user who can write to the directory must neither read the backup nor have it overwrite another file."""
    (tmp_path / "precious").write_bytes(b"precious")
    (tmp_path / "b").symlink_to("precious")
    (tmp_path / "b.writing").symlink_to("precious")
    assert run(BackupClient(WHOLE), "backup", str(tmp_path / "b"))[0].exit_code == 0
    assert (b"precious", WHOLE) == ((tmp_path / "precious").read_bytes(), (tmp_path / "b").read_bytes())
    assert ["b", "precious"] == sorted(os.listdir(tmp_path))
    with open(tmp_path / "b.writing", "wb") as planted:
        os.chmod(planted.name, 0o666)
        assert run(BackupClient(WHOLE), "backup", str(tmp_path / "b"))[0].exit_code == 0
        assert os.fstat(planted.fileno()).st_size == 0
    assert os.stat(tmp_path / "b").st_mode & 0o777 == 0o600


def test_a_backup_to_stdout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`hraft backup - | gzip` gets the bytes of a file and nothing else, or nothing at all if they are damaged."""
    monkeypatch.chdir(tmp_path)
    for data, code in ((WHOLE, 0), (WHOLE[:-1], 1), (WHOLE.replace(b"17", b"18", 1), 1), (b"", 1), (WHOLE + b"x\n", 1)):
        result, _ = run(BackupClient(data), "backup", "-")
        assert (code, b"" if code else data) == (result.exit_code, result.stdout_bytes)
        assert 1 == result.stderr.count("\n")
    assert [] == os.listdir(tmp_path)


@needs_posix
def test_a_backup_to_a_pipe(tmp_path: Path) -> None:
    """A shell passes a pipe for `>(gzip)`. A pipe cannot be renamed or read again."""
    os.mkfifo(tmp_path / "pipe")
    reading = os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    assert run(BackupClient(WHOLE), "backup", str(tmp_path / "pipe"))[0].exit_code == 0
    assert WHOLE == os.read(reading, 100_000)
    os.close(reading)
    assert ["pipe"] == os.listdir(tmp_path)


def test_a_restore_from_stdin(tmp_path: Path) -> None:
    """`gunzip -c backup.gz | hraft restore - DIR`. Nothing else is left beside the directory."""
    result, out = run(None, "restore", "-", str(tmp_path / "new"), stdin=WHOLE, is_json=True)
    assert (0, "c1") == (result.exit_code, json.loads(out)["backup_cluster_id"])
    result, _ = run(None, "restore", "-", str(tmp_path / "other"), stdin=WHOLE[:-2])
    assert result.exit_code == 1
    assert result.stderr.startswith("hraft: stdin: ")
    assert ["new"] == os.listdir(tmp_path)


@pytest.mark.parametrize(
    ("old_address", "options", "is_warned"),
    [
        ("n0.example:12000", (), True),
        ("n0.example:12000", ("--raddr", "n0.example:12000"), False),
        ("n0.example:12000", ("--id", "n0"), False),
        ("localhost:12001", (), False),
    ],
)
def test_a_restore_warns_before_a_node_of_a_real_cluster_is_named_localhost(tmp_path, old_address, options, is_warned):
    snapshot = Snapshot(17, 4, Configuration(voters={old_address: old_address}))
    data = b"".join(encode(snapshot, "c1", KeyValueStore().snapshot()))
    result, _ = run(None, "restore", "-", str(tmp_path / "new"), *options, stdin=data)
    assert (0, is_warned) == (result.exit_code, "--raddr" in result.stderr)


@pytest.mark.parametrize("node_id", ["", "a b", "é", "x" * 129], ids=["empty", "space", "not ASCII", "too long"])
def test_a_restore_refuses_an_id_that_a_node_refuses(tmp_path: Path, node_id: str) -> None:
    result, _ = run(None, "restore", "-", str(tmp_path / "new"), "--id", node_id, stdin=WHOLE)
    assert 2 == result.exit_code
    assert "1 to 128 printable ASCII characters without spaces" in result.stderr
    assert [] == os.listdir(tmp_path)


def test_a_restore_from_stdin_needs_no_room_beside_the_directory(tmp_path: Path) -> None:
    """In a container, only the volume is writable. A missing parent stands for that here, because root may write anywhere."""
    result, _ = run(None, "restore", "-", str(tmp_path / "volume" / "new"), stdin=WHOLE)
    assert 0 == result.exit_code, result.stderr


EDITED = WHOLE.replace(b"\n", b"\r\n")


@pytest.mark.parametrize(
    "data",
    [gzip.compress(WHOLE), EDITED, codecs.BOM_UTF8 + WHOLE, WHOLE + b"\n", WHOLE[:-1], gzip.compress(codecs.BOM_UTF8 + EDITED)],
    ids=["compressed", "Windows line ends", "byte order mark", "empty line", "no last line end", "all at once"],
)
def test_backups_as_people_store_them(tmp_path: Path, data: bytes) -> None:
    """Compressed and edited files are restored, from a file and from stdin, if nothing else has changed."""
    (tmp_path / "b").write_bytes(data)
    assert run(None, "restore", str(tmp_path / "b"), str(tmp_path / "new"))[0].exit_code == 0
    assert run(None, "restore", "-", str(tmp_path / "other"), stdin=data)[0].exit_code == 0
    assert ["b", "new", "other"] == sorted(os.listdir(tmp_path))


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (gzip.compress(WHOLE)[:-9], "the compressed file is damaged or incomplete"),
        (gzip.compress(WHOLE[:-20]), "the file is incomplete"),
        (lzma.compress(WHOLE), "is compressed with xz; decompress it first"),
        (WHOLE.decode().encode("utf-16"), "was saved as UTF-16; save it as UTF-8"),
        (b"", "so this is not a snapshot"),
    ],
)
def test_backups_that_cannot_be_restored(tmp_path: Path, data: bytes, reason: str) -> None:
    """The message names the file and the reason."""
    (tmp_path / "b").write_bytes(data)
    result, _ = run(None, "restore", str(tmp_path / "b"), str(tmp_path / "new"))
    assert (1, 1, ["b"]) == (result.exit_code, result.stderr.count("\n"), os.listdir(tmp_path))
    assert result.stderr.startswith(f"hraft: {tmp_path / 'b'}")
    assert reason in result.stderr
