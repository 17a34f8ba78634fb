"""The server of `hraft lab run`, without processes: its checks of input, and its disk."""

import ast
import json
import os
import shutil
import sys
from io import BytesIO
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from twisted.internet.defer import ensureDeferred

from hraft.lab import AppendEntries, Entry, server
from hraft.lab.server import Api, Disk, Server, StartError
from tests.releases import FOLDER
from tests.support.lab_students import SOLUTION, hraft

LOG = [Entry(0, None), Entry(1, "a"), Entry(1, "b")]


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("raft.py").write_text(SOLUTION, "utf-8")
    return Path("lab-data")


@pytest.fixture
def start(directory):
    """Return a function that opens a disk. It first closes the earlier disks, as the end of their processes would."""
    disks = []

    def close():
        for disk in disks:
            disk.file.close()
            disk.lock.close()

    def start(name="n1", nodes_count=3):
        close()
        disks.append(Disk(directory, name, nodes_count))
        return disks[-1]

    yield start
    close()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("raft.py n4", "one of n1, n2, n3, and not 'n4'"),
        ("raft.py n1 --nodes 0", "from 1 to 9"),
        ("raft.py n1 --nodes 10", "from 1 to 9"),
        ("raft.py n1 --port 65530", "--port must be"),
        ("missing.py n1", "there is no file 'missing.py'"),
        ("empty.py n1", "must define `class Raft(Node)`"),
        ("raft.py n1 --dir raft.py", "cannot keep data in 'raft.py'"),
    ],
)
def test_wrong_arguments_are_refused_before_any_data_is_written(directory, arguments, message):
    Path("empty.py").touch()
    assert message in hraft("lab", "run", *arguments.split(), code=2)
    assert not directory.exists()


def test_the_copy_of_the_server_imports_only_public_names():
    assert "once for each" in hraft("lab", "new", "--server", "--solved", "server.py", code=2)
    assert "python server.py raft.py n1" in hraft("lab", "new", "--server", "server.py")
    nodes = list(ast.walk(ast.parse(Path("server.py").read_text("utf-8"))))
    names = [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    names += [f"{node.module}.{alias.name}" for node in nodes if isinstance(node, ast.ImportFrom) for alias in node.names]
    assert ["hraft.lab"] == [name for name in names if name.split(".")[0] not in {*sys.stdlib_module_names, "twisted", "klein"}]


@pytest.mark.parametrize("log", [LOG[:2], [*LOG, Entry(2, None)], [LOG[0], Entry(2, "c"), LOG[2]]])
def test_a_restart_finds_the_last_save(start, log):
    disk = start()
    disk.save(1, "n1", LOG)
    disk.save(2, None, log)
    disk = start()
    assert (2, None, log) == (disk.term, disk.voted_for, disk.log)


@pytest.mark.parametrize("cut_bytes", [1, 2, 30])
def test_a_cut_line_is_dropped_and_does_not_damage_the_next_line(start, directory, cut_bytes):
    disk = start()
    disk.save(1, "n1", LOG[:2])
    disk.save(2, "n2", LOG)
    path = directory / "n1.jsonl"
    path.write_bytes(path.read_bytes()[:-cut_bytes])
    disk = start()
    assert (1, "n1", LOG[:2]) == (disk.term, disk.voted_for, disk.log)
    disk.save(3, None, LOG)
    assert LOG == start().log


def test_the_names_of_a_new_file_and_of_its_directory_are_synced(start, directory, monkeypatch):
    synced = set()
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.add(os.fstat(descriptor).st_ino))
    start()
    assert {directory.stat().st_ino, directory.parent.stat().st_ino} <= synced


def test_a_url_that_is_not_utf_8_is_refused_before_klein_sees_it():
    request = Mock(prepath=[], postpath=[b"key", b"\xff"])
    server.Utf8Site(Mock()).getResourceFor(request).render(request)
    request.setResponseCode.assert_called_once_with(400)


def test_a_second_process_is_refused_before_it_touches_the_file(start, directory):
    start()
    (directory / "n1.jsonl").write_bytes(b'{"term": ')
    with pytest.raises(StartError, match="n1 is already running"):
        Disk(directory, "n1", 3)
    assert b'{"term": ' == (directory / "n1.jsonl").read_bytes()


@pytest.mark.parametrize("name", ["n1", "n4"])
def test_another_number_of_nodes_is_refused(start, name):
    start()
    with pytest.raises(StartError, match="created with --nodes 3"):
        start(name, 5)


@pytest.mark.parametrize(
    ("body", "status"),
    [
        *((body, 400) for body in (b"", b"\xff", b"[]", b'{"a": 1}', b'{"a": null}')),
        (json.dumps({"a": "x" * 1000}).encode(), 413),
        (b'{"a": "b"}', 503),
    ],
    ids=range(7),
)
def test_a_follower_checks_a_write_and_refuses_it(start, body, status):
    node = Server("raft.py", "n1", ["n2", "n3"], start())
    node.raft = SimpleNamespace(role="follower", current_term=1)
    request = Mock(content=BytesIO(body))
    ensureDeferred(Api(node).post(request))
    request.setResponseCode.assert_called_once_with(status)


@pytest.mark.parametrize(
    ("role", "lines"),
    [
        ("candidate", ["n1 is a candidate in term 1", "n1 votes for n1"]),
        ("leader", ["n1 votes for n1", "n1 is a leader in term 1"]),
    ],
)
def test_a_node_prints_its_vote_after_its_candidacy_and_before_its_victory(start, capsys, role, lines):
    node = Server("raft.py", "n1", [], start(nodes_count=1))
    node.raft = Mock(role="follower", current_term=0, voted_for=None, commit_index=0, log=LOG)
    node.call(lambda: node.raft.configure_mock(role=role, current_term=1, voted_for="n1"))
    assert lines == capsys.readouterr().out.splitlines()


def test_a_long_log_of_the_largest_writes_fits_into_an_amp_value(start):
    node = Server("raft.py", "n1", ["n2"], start())
    connection = node.peers["n2"].connection = Mock()
    command = json.dumps({"id": "0" * 32, "keys": {"": '"' * (server.WRITE_BYTES // 2)}})
    node.send("n2", AppendEntries(10**9, 10**9, 10**9, [Entry(10**9, command)] * 100, 10**9))
    assert len(connection.callRemote.call_args.kwargs["fields"].encode()) <= 65535


def test_a_save_returns_only_after_its_whole_line_is_synced(directory, start, monkeypatch):
    disk, synced = start(), []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append((descriptor, os.fstat(descriptor).st_size)))
    disk.save(1, "n2", LOG)
    assert [(disk.file.fileno(), len((directory / "n1.jsonl").read_bytes()))] == synced


def test_a_restarted_raft_has_its_term_its_vote_and_its_log(start):
    start().save(1, "n2", LOG)
    node = Server("raft.py", "n1", ["n2", "n3"], start())
    node.raft = SimpleNamespace()
    node.restore()
    assert (1, "n2", LOG) == (node.raft.current_term, node.raft.voted_for, node.raft.log)


def test_the_directory_of_a_release_opens_with_all_its_keys(directory, start):
    shutil.copytree(FOLDER / "0.8.0" / "lab-data", directory)
    disk = start(nodes_count=1)
    node = Server("raft.py", "n1", [], disk)
    node.raft = SimpleNamespace(log=disk.log, commit_index=len(disk.log) - 1)
    node.apply_committed()
    assert (2, "n1") == (disk.term, disk.voted_for)
    assert {"user1": None, "user2": "röbin"} == node.keys
