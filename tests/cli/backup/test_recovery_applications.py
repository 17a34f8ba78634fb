"""`hraft restore` and `hraft recover` for an application with its own state machine."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from hraft.cli.backup import recovery
from hraft.cli.backup.data_directory import lines_of, read_contents
from hraft.cli.backup.new_numbers import NEW_CLUSTER_GAP_COUNT
from hraft.raft.types import Snapshot
from hraft.storage.snapshots import encode
from hraft.storage.storage import INDEX_NANOSECONDS, PAST_TIME_INDEX
from tests.cli.offline_samples import IDENTITY, MEMBERS, Made, run

VOTES = [b'["ada",1]', b'["bob",2]']


def backup_of(folder, lines):
    path = folder / "backup.jsonl"
    path.write_bytes(b"".join(encode(Snapshot(20, 4, MEMBERS), IDENTITY.cluster_id, lines)))
    return str(path)


@pytest.fixture
def new(tmp_path):
    return str(tmp_path / "new")


@pytest.mark.parametrize("lines", [VOTES, [], [b""], [b"[1]\r"], [b'{"store": {"a": 1}}'], [b'{"store":7,"item":"tea"}']])
def test_a_restore_copies_the_state_unchanged(tmp_path, new, lines):
    result = run("restore", backup_of(tmp_path, lines), new, "--id", "m1", "--raddr", "host:1")
    assert 0 == result.exit_code, result.stderr
    contents = read_contents(new)
    assert {"m1": "host:1"} == contents.newest.configuration.members
    with lines_of(contents, contents.newest) as found:
        assert lines == list(found)


@pytest.mark.parametrize(("time", "index"), [(2 * PAST_TIME_INDEX,) * 2, (0, 20 + NEW_CLUSTER_GAP_COUNT)])
def test_the_new_cluster_is_marked_as_restored_and_reuses_no_index(tmp_path, new, monkeypatch, time, index):
    monkeypatch.setattr(recovery, "time_ns", lambda: time * INDEX_NANOSECONDS)
    run("restore", backup_of(tmp_path, VOTES), new)
    contents = read_contents(new)
    assert index == contents.newest.index
    assert IDENTITY.cluster_id != contents.identity.cluster_id
    assert contents.identity.cluster_id.startswith(IDENTITY.cluster_id[:16])
    record = json.loads(Path(new, "restored.json").read_bytes())
    assert index == record["last_index"]
    assert not record.get("recovered_from")


def test_the_summary_describes_no_store(tmp_path, new):
    backup = backup_of(tmp_path, VOTES)
    summary = run("restore", backup, new).stdout
    assert "the state of an application" in summary
    assert "keys" not in summary
    document = json.loads(run("--json", "restore", backup, new + "2").stdout)
    assert {"cluster_id", "node_id", "backup_cluster_id", "index"} == set(document)


def test_a_damaged_backup_creates_nothing(tmp_path, new):
    backup = Path(backup_of(tmp_path, VOTES))
    backup.write_bytes(backup.read_bytes().replace(b"bob", b"rob"))
    result = run("restore", str(backup), new)
    assert 1 == result.exit_code
    assert "checksum" in result.stderr
    assert not Path(new).exists()


def test_the_store_of_a_later_version_is_not_copied_as_an_application(tmp_path, new):
    """Its revisions would be used twice."""
    result = run("restore", backup_of(tmp_path, [b'{"store":99,"revision":1,"news":1}']), new)
    assert "later version" in result.stderr
    assert not Path(new).exists()


def test_no_users_warns_that_it_removes_nothing(tmp_path, new):
    assert "--no-users removes nothing" in run("restore", "--no-users", backup_of(tmp_path, VOTES), new).stderr


@pytest.mark.parametrize(("snapshot", "options"), [((), ["--application"]), (VOTES, [])])
def test_skip_unsupported_warns_that_it_skips_nothing(tmp_path, new, snapshot, options):
    made = Made(tmp_path / "node", last=1)
    made.add(b'{"for":"ada"}', snapshot=snapshot)
    assert "" == run("recover", *options, made.path).stderr
    result = run("recover", *options, "--skip-unsupported", made.path, new)
    assert 0 == result.exit_code
    assert "--skip-unsupported skips nothing" in result.stderr
    assert b'{"for":"ada"}' == read_contents(new).log.entries[-1].command


@pytest.mark.slow
@pytest.mark.parametrize("lines", [VOTES, []])
def test_the_plain_store_refuses_the_restored_directory(tmp_path, new, lines):
    run("restore", backup_of(tmp_path, lines), new)

    def data():
        return {path: path.read_bytes() for path in [*Path(new).glob("*/*"), Path(new, "restored.json")]}

    before = data()
    command = [sys.executable, "-m", "twisted", "hraft", "--haddr", "localhost:0", "--raddr", "localhost:0", new]
    node = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert 78 == node.returncode
    assert "start the node with that application" in node.stderr
    assert before == data()
