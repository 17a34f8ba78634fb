"""`hraft log` reports on intact and damaged directories, and writes nothing."""

import json
import os
import shutil
from pathlib import Path

import pytest

from hraft.errors import LogCorrupted
from hraft.storage.directory import DataDirectory
from tests.cli.offline_samples import Made, entry, run, store_of


@pytest.fixture
def made(tmp_path: Path) -> Made:
    return Made(tmp_path / "node")


def test_refused_while_a_node_runs(made: Made) -> None:
    """What is written meanwhile would look like damage."""
    node = DataDirectory(made.path)
    node.open()
    for command in ("verify", "cat", "stat", "replay"):
        result = run("log", command, made.path)
        assert (5, True) == (result.exit_code, "in use by another process" in result.stderr), command
        assert ("cat" in command) == ("grep . " in result.stderr)
    node.close()
    assert 0 == run("log", "verify", made.path).exit_code


def test_nothing_is_written(made: Made) -> None:
    """Not even where there is damage, a leftover, or no lock file: a copy on a read-only disk can be looked at."""
    os.remove(f"{made.path}/lock")
    Path(f"{made.path}/snapshots/x.writing").write_bytes(b"")
    made.flip(made.segments()[1], 100)
    before = made.files()
    for command in ("verify", "cat", "stat", "replay"):
        assert run("log", command, made.path).exit_code != 0, command
    assert before == made.files()


@pytest.mark.parametrize("name", ["missing", "empty"])
def test_no_data_directory(tmp_path: Path, name: str) -> None:
    """A mistyped name makes no directory, and is reported."""
    (tmp_path / "empty").mkdir()
    result = run("log", "stat", str(tmp_path / name))
    assert (5, 1) == (result.exit_code, result.stderr.count("\n"))
    assert ["empty"] == os.listdir(tmp_path)
    assert [] == os.listdir(tmp_path / "empty")


def test_cat_prints_entries_as_they_stand(made: Made) -> None:
    """JSON lines, which every tool reads; --from and --to include both ends."""
    assert "".join(entry(index).line.decode() for index in range(1, 21)) == run("log", "cat", made.path).stdout
    part = run("log", "cat", "--from", "5", "--to", "6", made.path).stdout
    assert [5, 6] == [json.loads(line)["index"] for line in part.splitlines()]


def test_cat_of_a_damaged_log(made: Made) -> None:
    """The entries before the damage are printed, and then an error."""
    made.flip(made.segments()[1], made.second_batch(made.segments()[1]) + 20)
    result = run("log", "cat", made.path)
    printed = [json.loads(line)["index"] for line in result.stdout.splitlines()]
    assert (1, list(range(1, len(printed) + 1))) == (result.exit_code, printed)
    assert len(printed) < 20
    assert made.segments()[1] in result.stderr


def test_stat_counts(made: Made) -> None:
    """What an operator compares between nodes."""
    told = json.loads(run("--json", "log", "stat", made.path).stdout)
    assert (1, 20, 20, 20) == tuple(told[name] for name in ("first_index", "last_index", "entries", "batches"))
    assert ("n1", "n2", 1, [{"term": 1, "entries": 20}]) == tuple(
        told[name] for name in ("node_id", "voted_for", "term", "terms")
    )
    assert {"configuration": 1, "command": 19} == told["kinds"]
    assert [os.path.getsize(path) for path in made.segments()] == [each["bytes"] for each in told["segments"]]
    assert 20 == sum(each["batches"] for each in told["segments"])


def test_verify_names_the_place(made: Made) -> None:
    """The error has the file, the line and the byte."""
    path = made.segments()[1]
    offset = made.second_batch(path)
    made.flip(path, offset + 20)
    result = run("log", "verify", made.path)
    assert 1 == result.exit_code
    assert f"damaged: {path}, line 3, byte {offset}: " in result.stdout
    assert "hraft recover" in result.stdout


def test_verify_of_a_torn_tail(made: Made) -> None:
    """An incomplete last write is harmless: the next start repairs it, so the node need not be replaced."""
    path = made.segments()[-1]
    with open(path, "ab") as file:
        file.write(b'{"batch":21,"te')
    result = run("log", "verify", made.path)
    assert (0, True) == (result.exit_code, result.stdout.startswith(f"harmless: {path}, byte "))


def test_verify_does_not_also_call_damage_harmless(tmp_path: Path) -> None:
    """The snapshot covers the damaged entry, but its segment also holds a later entry, so the node cannot start."""
    made = Made(tmp_path / "node", snapshot_index=19)
    newest_segment = made.segments()[-1]
    made.flip(newest_segment, made.second_batch(newest_segment) + 20)
    result = run("log", "verify", made.path)
    assert result.stdout.startswith("damaged: ")
    assert "harmless" not in result.stdout


@pytest.mark.parametrize("compact", [False, True])
def test_verify_of_a_damaged_snapshot(tmp_path: Path, compact: bool) -> None:
    """The damage is harmless, and the node can start, only if the log still has the entries that the snapshot covers."""
    made = Made(tmp_path / "node", snapshot_index=12, compact=compact)
    made.flip(made.snapshots()[0], 200)
    result = run("log", "verify", made.path)
    words = [line.partition(":")[0] for line in result.stdout.splitlines() if not line.startswith(" ")]
    assert (int(compact), ["damaged"] * 2 if compact else ["harmless"]) == (result.exit_code, words)
    assert made.snapshots()[0] in result.stdout


NEWER = b'{"store":3,"revision":1,"keys":0,"news":1}'


@pytest.mark.parametrize(
    ("snapshot", "problem"),
    [
        ((NEWER,), "if a later version of hraft wrote it, use that version"),
        (tuple(store_of(20).snapshot())[:-1], "the snapshot of the store ends before line"),
    ],
)
def test_verify_of_what_a_node_cannot_load(made: Made, snapshot: tuple[bytes, ...], problem: str) -> None:
    """All checksums are right, but the node would stop at its start."""
    made.add(b'{"op":"delete","key":"a"}', snapshot=snapshot)
    result = run("log", "verify", made.path)
    assert (1, True) == (result.exit_code, result.stdout.startswith(f"damaged: {made.path}/"))
    assert problem in result.stdout


@pytest.mark.parametrize("snapshot", [(), (b'["ada",1]',)])
def test_verify_of_an_application(tmp_path: Path, snapshot: tuple[bytes, ...]) -> None:
    """Only its own state machine can read its data."""
    made = Made(tmp_path / "node", last=1)
    made.add(b'{"for":"ada"}', snapshot=snapshot)
    assert run("log", "verify", made.path).exit_code == 0


@pytest.mark.parametrize("compact", [False, True])
def test_replay_shows_an_earlier_state(tmp_path: Path, compact: bool) -> None:
    """Exactly the entries up to that one, from the snapshot at or below it."""
    made = Made(tmp_path / "node", snapshot_index=12, compact=compact)
    for index in (12, 13, 20):
        lines = run("log", "replay", "--to-index", str(index), "--json", made.path).stdout.splitlines()
        expected = [(key.decode(), record.mod_revision) for key, record in store_of(index).range()]
        assert expected == [(fields["key"], fields["mod_revision"]) for fields in map(json.loads, lines)]
    assert "k010\tv1\n" == run("log", "replay", "--prefix", "k010", made.path).stdout
    early = run("log", "replay", "--to-index", "11", made.path)
    assert (1 if compact else 0, compact) == (early.exit_code, "available entries: 12 to 20" in early.stderr)
    late = run("log", "replay", "--to-index", "21", made.path)
    assert (1, True) == (late.exit_code, "to 20" in late.stderr)


def test_damage_that_a_snapshot_covers(tmp_path: Path) -> None:
    """A start ignores it, and the valid entries behind it stay."""
    made = Made(tmp_path / "node", snapshot_index=15)
    made.flip(made.segments()[1], 100)
    verified = run("log", "verify", made.path)
    assert (0, True) == (verified.exit_code, verified.stdout.startswith("harmless: ")), verified
    assert "k020\tv1\n" in run("log", "replay", made.path).stdout


def test_verify_without_the_snapshot_and_without_a_valid_batch(tmp_path: Path) -> None:
    made = Made(tmp_path / "node", snapshot_index=12, compact=True)
    os.remove(made.snapshots()[0])
    for path in made.segments():
        os.truncate(path, 0)
    result = run("log", "verify", made.path)
    assert (1, True) == (result.exit_code, f"{made.path}/snapshots/" in result.stdout)


@pytest.mark.parametrize("name", ["log", "snapshots"])
def test_a_folder_can_be_moved_back_after_a_refused_start(tmp_path, name):
    made = Made(tmp_path / "node", snapshot_index=12, compact=True)
    shutil.move(tmp_path / "node" / name, tmp_path / "aside")
    with pytest.raises(LogCorrupted, match="put it back"):
        made.add()
    shutil.move(tmp_path / "aside", tmp_path / "node" / name)
    assert "valid, up to entry 20" in run("log", "verify", made.path).stdout


def test_an_emptied_log_is_not_also_called_harmless(tmp_path):
    made = Made(tmp_path / "node", last=2)
    for path in (*made.segments(), f"{made.path}/log-end.json"):
        os.truncate(path, 0)
    result = run("log", "verify", made.path)
    assert (1, False) == (result.exit_code, "harmless" in result.stdout)
