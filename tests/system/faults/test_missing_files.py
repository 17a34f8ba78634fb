"""Each file and folder of each kind of data directory is deleted, emptied, or replaced by an earlier copy of it.

Afterwards the node has all that it acknowledged, or it refuses to start. A running node stops unless that is still true. The
tools agree with the node. The nodes have real directories, and a simulated clock, network and threads.
"""

import errno
import json
import os
import shutil
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from twisted.internet.defer import succeed
from twisted.logger import capturedLogs, eventAsText

from hraft.errors import HraftError
from hraft.kv.commands import Set, encode_command
from hraft.kv.store import KeyValueStore
from hraft.operating_system.files import posix_calls
from hraft.raft.codec import new_entry
from hraft.raft.types import Configuration, EntryKind, HardState, Install, Save, Snapshot
from hraft.server.service import HraftService
from hraft.simulation.machine.disk import PowerCut
from hraft.storage.directory import Identity, write_identity
from hraft.storage.files import LocalFileSystem
from hraft.storage.snapshots import encode
from hraft.storage.storage import Storage
from hraft.web.startup import StartupApi
from tests.cli.offline_samples import run
from tests.support.manual_thread import NullReactor
from tests.support.options import parse
from tests.support.simulated_thread import SimulatedThread

pytestmark = [pytest.mark.integration, pytest.mark.scenario("D24")]

#: What a stopped node cannot tell from a crash or from its first start: a fault of the whole directory. The last test has the
#: other case. docs/operate/backups.md#damaged-files has the same list.
UNNOTICED = {(".", "delete"), (".", "empty"), (".", "put back")}
STOP_SECONDS = 5.0
SEGMENT_BYTES = 1500
WITH_SNAPSHOTS = ("--snapshot-entries", "10")


class Thread(SimulatedThread):
    def __init__(self, reactor, name):
        super().__init__(reactor, 0.0)
        self.call_briefly, self.stop = self, self.die


@pytest.fixture(scope="module", autouse=True)
def simulated_machine():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("hraft.server.assembly.WorkerThread", Thread)
        patch.setattr("hraft.server.ports.listen", lambda *_: SimpleNamespace(stop=lambda: succeed(None), is_local=True))
        patch.setattr("hraft.server.assembly.Storage", partial(Storage, segment_bytes=SEGMENT_BYTES, padding_bytes=2000))
        # Only for speed: the routes take most of the time of a start, and no power fails here.
        patch.setattr("hraft.server.http_api.node_api", lambda *_, **__: StartupApi({}))
        patch.setattr("hraft.storage.files.fdatasync", id)
        patch.setattr("hraft.storage.files.fsync", id)
        patch.setattr("hraft.storage.files.fsync_directory", id)
        yield


class Node:
    """A started node. Raises HraftError if it refuses to start."""

    def __init__(self, path, *options):
        self.path, self.reactor, self.halted = path, NullReactor(), []
        settings = parse("--id", "n", "--no-etcd", *options, str(path))
        self.service = HraftService(self.reactor, settings, halt=self.halted.append)
        self.service.startService()

    def run(self, seconds):
        self.reactor.pump([0.1] * round(seconds * 10))
        return self

    def write(self, keys_count):
        """Write new keys, one in each batch."""
        for _ in range(keys_count):
            done = []
            self.service.submit(encode_command(Set(b"k%d" % self.last_index, b"v"))).addBoth(done.append)
            while not done and not self.halted:
                self.run(0.1)
        return self

    @property
    def last_index(self):
        return self.service.node.status().persisted_index

    def promises(self):
        """Return what the node has acknowledged to others: its cluster, its vote and the end of its log."""
        state = self.service.node._runtime.node.state
        return self.service.node.cluster_id, state.persistence.persisted_hard_state, self.last_index

    def stop(self):
        stopped = self.service.stopService()
        while not stopped.called:
            self.run(0.1)

    def kill(self):
        """End the node without any more writes."""
        storage = self.service.node._environment.storage
        storage._appender.close(trim=False)
        self.service._close_all()


# --- the kinds of directories ------------------------------------------------------------------------
#
# Each function fills a directory, and calls `copy` at some moments. The last copy is the present state.


def new(path, copy):
    node = Node(path).run(1)
    copy()
    node.write(3).stop()


def several_segments(path, copy, *options):
    for keys_count in (3, 9, 6):
        node = Node(path, *options).run(1).write(keys_count)
        copy()
        node.write(2).stop()
    assert len(list(path.glob("log/*.jsonl"))) > (1 if options else 2)


def after_a_snapshot(path, copy):
    several_segments(path, copy, *WITH_SNAPSHOTS)
    assert not (path / "log" / f"{1:020d}-{1:020d}.jsonl").exists()


def killed(path, copy):
    node = Node(path, *WITH_SNAPSHOTS).run(1).write(12)
    copy()
    node.write(3).run(1).kill()


def restored(path, copy):
    backup = path.with_name("backup")
    store = KeyValueStore()
    store.apply(7, encode_command(Set(b"old", b"v")))
    backup.write_bytes(b"".join(encode(Snapshot(7, 2, Configuration({"n": "localhost:12000"})), "c" * 32, store.snapshot())))
    assert 0 == run("restore", str(backup), str(path), "--id", "n").exit_code


def restored_and_used(path, copy):
    restored(path, copy)
    copy()
    Node(path).run(1).write(3).stop()


def _follower(path, copy, configuration):
    """Save what a leader has sent: entries, a vote, a snapshot that replaces the log, and more entries."""
    path.mkdir(0o700)
    write_identity(LocalFileSystem(), str(path), Identity("c", "n"))
    storage = Storage(LocalFileSystem(), str(path), "c", SEGMENT_BYTES, 2000)
    storage.recover()
    storage.save(Save(0, HardState(1), None, (new_entry(1, 1, EntryKind.CONFIGURATION, configuration=configuration),)))
    copy()
    snapshot = Snapshot(50, 2, configuration)
    receiving = storage.receive_snapshot(snapshot)
    receiving.append(b"".join(encode(snapshot, "c", KeyValueStore().snapshot())))
    storage.save(Save(0, HardState(2), None, (), Install(receiving.complete(), False)))
    storage.save(Save(0, HardState(2), None, (new_entry(51, 2, EntryKind.NOOP),)))
    copy()
    storage.save(Save(0, HardState(3, "leader")))
    storage.close()
    Node(path).run(1).stop()


def replica(path, copy):
    _follower(path, copy, Configuration({"leader": "h:1"}, {"n": "localhost:12000"}, replicas=("n",)))


def receiving(path, copy):
    _follower(path, copy, Configuration({"leader": "h:1", "n": "localhost:12000", "other": "h:2"}))
    node = Node(path)
    _begin_to_receive(node)
    node.run(1).kill()


def _begin_to_receive(node):
    snapshot = Snapshot(90, 3, node.service.node.status().configuration)
    node.service.node._environment.storage.receive_snapshot(snapshot).append(b'{"format":1,')


KINDS = (new, several_segments, after_a_snapshot, killed, restored, restored_and_used, replica, receiving)


@pytest.fixture(scope="module", params=KINDS)
def kind(request, tmp_path_factory, simulated_machine):
    """A directory of each kind with its earlier copies."""
    folder, copies = tmp_path_factory.mktemp(request.param.__name__), []
    path = folder / "node"
    request.param(path, lambda: copies.append(shutil.copytree(path, folder / f"copy{len(copies)}")))
    return SimpleNamespace(path=path, copies=copies, make=request.param)


# --- the faults --------------------------------------------------------------------------------------


def delete(path):
    shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)


def empty(path):
    if path.is_dir():
        for each in list(path.iterdir()):
            delete(each)
    else:
        path.write_bytes(b"")


def put_back(earlier, path):
    """Replace the file or folder, as mv and rsync do."""
    delete(path)
    (shutil.copytree if earlier.is_dir() else shutil.copy)(earlier, path)


def overwrite(earlier, path):
    """Write into the same files, as cp does."""
    shutil.copytree(earlier, path, dirs_exist_ok=True) if earlier.is_dir() else shutil.copy(earlier, path)


def names_in(folder):
    return [".", *sorted(path.relative_to(folder).as_posix() for path in folder.rglob("*"))]


def faults(path, copies):
    """Yield the name of a file, the name of a fault, and the function that does it to a path."""
    for name in names_in(path):
        yield name, "delete", delete
        yield name, "empty", empty
    for copy in copies:
        for name in names_in(copy):
            yield name, "put back", partial(put_back, copy / name)
            yield name, "put back", partial(overwrite, copy / name)


def contents(path):
    return {name: (path / name).read_bytes() for name in names_in(path) if name.endswith(".jsonl")}


def check_message(message, path, name):
    """A file that is gone from between others can only be named by its place."""
    file = path / name
    is_named = str(file) in message or (file.name in message and str(path) in message)
    assert is_named or (file.suffix == ".jsonl" and f"{file.parent}/{file.name[:21]}*" in message), message
    assert "`hraft " in message, message


def start_after(path, name, promised):
    """Check the next start, and the tools before it. Return whether the node has started."""
    verified, examined, before = run("log", "verify", str(path)), run("doctor", "--dir", str(path)), contents(path)
    try:
        node = Node(path)
    except HraftError as refusal:
        assert before == contents(path)
        for said in (str(refusal), verified.output, examined.output):
            check_message(" ".join(said.split()), path, name)
        assert verified.exit_code and "PROBLEM" in examined.output.upper().replace("NO PROBLEM", ""), examined.output
        return False
    found = node.promises()
    node.kill()
    assert promised == found
    assert 0 == verified.exit_code and "valid, node n" in examined.output, (verified.output, examined.output)
    return True


def collect(failures, case, check, *arguments):
    try:
        check(*arguments)
    except AssertionError as error:
        failures.append(f"{case}: {str(error).splitlines()[0]:.400}")


# --- the judge ---------------------------------------------------------------------------------------


def test_a_stopped_node_has_everything_or_refuses_to_start(kind, tmp_path):
    intact = Node(shutil.copytree(kind.path, tmp_path / "intact"))
    promised, failures = intact.promises(), []
    intact.kill()
    for number, (name, fault, harm) in enumerate(faults(kind.path, kind.copies)):
        if (name, fault) not in UNNOTICED:
            path = shutil.copytree(kind.path, tmp_path / str(number))
            harm(path / name)
            collect(failures, f"{fault} {name}", start_after, path, name, promised)
    assert not failures, "\n".join(failures)


@pytest.mark.parametrize("writes_count", [0, 1])
def test_a_running_node_stops_or_keeps_everything(kind, tmp_path, writes_count):
    def check(path, name, harm):
        node = Node(path).run(0.5)
        if kind.make is receiving:
            _begin_to_receive(node)
        harm(path / name)
        node.write(writes_count if kind.make not in (replica, receiving) else 0).run(STOP_SECONDS - 1)
        promised, is_locked = node.promises(), "in use" in run("log", "stat", str(path)).output
        node.kill()
        if not node.halted:
            assert is_locked, "the node goes on, but a second process could use its directory"
            assert start_after(path, name, promised), "the node goes on, but cannot start again"
            return
        check_message(node.halted[0], path, name)
        assert node.service.is_refused != path.exists()
        if path.exists():
            start_after(path, name, promised)

    failures = []
    for number, (name, fault, harm) in enumerate(faults(kind.path, kind.copies)):
        collect(failures, f"{fault} {name}", check, shutil.copytree(kind.path, tmp_path / str(number)), name, harm)
    assert not failures, "\n".join(failures)


def test_an_idle_node_stops_before_it_writes_into_a_segment_that_an_equal_copy_has_replaced(tmp_path):
    path = tmp_path / "node"
    node = Node(path).run(1).write(1).run(1)
    [segment] = path.glob("log/*.jsonl")
    put_back(Path(shutil.copy(segment, tmp_path)), segment)
    node.run(STOP_SECONDS).kill()
    check_message(node.halted[0], path, f"log/{segment.name}")


@pytest.mark.parametrize("harm", [delete, empty])
@pytest.mark.parametrize("is_folder", [False, True])
def test_a_running_node_writes_a_lost_snapshot_again(tmp_path, harm, is_folder):
    path = tmp_path / "node"
    node = Node(path, *WITH_SNAPSHOTS).run(1).write(30).run(1)
    for each in [path / "snapshots"] if is_folder else list(path.glob("snapshots/*.jsonl")):
        harm(each)
    promised = node.run(STOP_SECONDS).promises()
    node.kill()
    assert not node.halted
    assert start_after(path, "snapshots", promised)


def test_a_snapshot_that_is_lost_again_before_the_next_check_is_written_again(tmp_path):
    """Two checks in a row find the same snapshot lost, so the second loss looks like the first one."""
    path = tmp_path / "node"
    node = Node(path, *WITH_SNAPSHOTS).run(1).write(30).run(1)
    # The first replacement has a later index than the lost snapshot. Without more writes, each further one has that index.
    for _ in range(3):
        delete(path / "snapshots")
        for _ in range(round(STOP_SECONDS * 10)):
            node.run(0.1)
            if list(path.glob("snapshots/*.jsonl")):
                break
        assert list(path.glob("snapshots/*.jsonl"))
    promised = node.run(1).promises()
    node.kill()
    assert not node.halted
    assert start_after(path, "snapshots", promised)


def test_a_node_that_is_stopped_right_after_the_loss_of_its_snapshot_writes_it_again(tmp_path):
    path = tmp_path / "node"
    node = Node(path, *WITH_SNAPSHOTS).run(1).write(30).run(1)
    promised = node.promises()
    delete(path / "snapshots")
    node.stop()
    assert list(path.glob("snapshots/*.jsonl"))
    assert start_after(path, "snapshots", promised)


def test_writes_do_not_make_a_node_check_all_files_more_often(tmp_path, monkeypatch):
    node, check = Node(tmp_path / "node").run(1), Mock()
    monkeypatch.setattr("hraft.storage.log.LogAppender.check_files", check)
    began_seconds = node.reactor.seconds()
    node.write(30).kill()
    assert 0 < check.call_count <= node.reactor.seconds() - began_seconds + 1


def test_a_node_goes_on_when_the_process_cannot_open_more_files(tmp_path, monkeypatch):
    node = Node(tmp_path / "node").run(1)
    with monkeypatch.context() as patch:
        patch.setattr(posix_calls, "open", Mock(side_effect=OSError(errno.EMFILE, "Too many open files")))
        node.run(STOP_SECONDS)
    assert 3 == node.write(1).last_index and not node.halted


def test_the_check_opens_no_data_for_writing(tmp_path, monkeypatch):
    node = Node(tmp_path / "node").run(1).write(1).run(1)
    opening = Mock(wraps=posix_calls.open)
    monkeypatch.setattr(posix_calls, "open", opening)
    node.run(3)
    flags = {os.path.basename(call.args[0]): call.args[1] for call in opening.call_args_list}
    del flags["log-end.json"]  # The check brings it up to date.
    assert "node.json" in flags and len(flags) > 1
    assert set(flags.values()) == {os.O_RDONLY}


@pytest.mark.parametrize("writes_count", [0, 3])
def test_a_directory_that_is_moved_while_the_node_runs_starts_again_only_if_it_is_complete(tmp_path, writes_count):
    path = tmp_path / "node"
    node = Node(path).run(1).write(3).run(1)
    shutil.copytree(path, tmp_path / "larger")
    shutil.rmtree(path)
    path.symlink_to("larger")
    node.write(writes_count).run(STOP_SECONDS - 1).kill()
    assert node.halted
    assert (not writes_count) == start_after(path, f"log/{1:020d}-{1:020d}.jsonl", node.promises())


def test_a_node_that_is_stopped_right_after_its_directory_was_moved_names_its_last_entry(tmp_path):
    """Nothing else shows whether the copy has the writes that were acknowledged during the move."""
    path = tmp_path / "node"
    node = Node(path).run(1).write(3).run(0.5)
    shutil.rmtree(path)
    with capturedLogs() as events:
        node.stop()
    assert not node.halted
    assert any("valid up to entry 5" in eventAsText(event) for event in events)


def test_a_directory_of_an_earlier_release_is_checked_with_what_it_has(kind, tmp_path):
    """It has no log-end.json. Its commit.json, or a snapshot without a log, still shows that segments are missing."""
    segments = sorted(name for name in names_in(kind.path) if name.startswith("log/0"))
    losses = [["log"], segments] + [segments[-1:]] * (kind.path / "log/commit.json").exists()
    for number, names in enumerate(losses):
        path = shutil.copytree(kind.path, tmp_path / str(number))
        for name in (*names, "log-end.json"):
            delete(path / name)
        assert not start_after(path, "log", None), names


@pytest.mark.parametrize("deleted", ["log-end.json", "log/commit.json"])
def test_a_damaged_last_batch_that_was_acknowledged_is_no_torn_tail(tmp_path, deleted):
    path = tmp_path / "node"
    Node(path).run(1).write(2).run(1).stop()
    [segment] = path.glob("log/*.jsonl")
    segment.write_bytes(segment.read_bytes()[:-5])
    delete(path / deleted)
    assert not start_after(path, f"log/{segment.name}", None)


def test_a_directory_that_was_emptied_under_its_node_starts_anew_only_on_request(tmp_path):
    """A supervisor starts the node again, and a new, empty cluster would take the place of the old one."""
    path = tmp_path / "node"
    node = Node(path).run(1).write(1)
    empty(path)
    node.run(STOP_SECONDS).kill()
    assert "valid up to entry 3" in node.halted[0]
    with pytest.raises(HraftError, match=f"To start without data, delete {path}/log-end.json"):
        Node(path)
    delete(path / "log-end.json")
    assert 0 == Node(path).run(1).service.node.state_machine.count()


def test_the_owner_of_a_single_node_can_accept_a_loss(tmp_path):
    path = tmp_path / "node"
    killed(path, lambda: None)
    revision = Node(shutil.copytree(path, tmp_path / "intact")).run(1).service.node.state_machine.revision
    for name, harm, keys_count in (("log", delete, 8), ("node.json", delete, 15), ("node.json", empty, 15)):
        damaged = shutil.copytree(path, tmp_path / f"{harm.__name__} {name}")
        harm(damaged / name)
        with pytest.raises(HraftError, match=f"`hraft recover '{damaged}'`"):
            Node(damaged)
        recovered = run("recover", str(damaged), f"{damaged}.new")
        assert (name == "log") == ("later entries are lost" in recovered.output), recovered.output
        node = Node(Path(f"{damaged}.new")).run(1).write(1)
        assert keys_count + 1 == node.service.node.state_machine.count()
        assert node.service.node.state_machine.revision > revision
        assert _cluster_of(path)[:16] == node.service.node.cluster_id[:16]


def _cluster_of(path):
    return json.loads((path / "node.json").read_text())["cluster_id"]


def test_an_earlier_start_json_alone_does_not_make_the_directory_a_copy(tmp_path):
    """The members reject a node that repeats the number of a start."""
    path, starts = tmp_path / "node", []
    for _ in range(3):
        Node(path).run(1).stop()
        starts.append((path / "start.json").read_text())
        (path / "start.json").write_text(starts[0])
    assert sorted(set(starts)) == starts


def test_a_first_start_that_is_cut_short_is_continued(tmp_path, monkeypatch):
    for name in ("create", "rename", "fsync_directory"):
        for number in count():
            path, calls, real = tmp_path / f"{name}{number}", count(), getattr(LocalFileSystem, name)

            def operation(*arguments, calls=calls, real=real, number=number):
                if next(calls) == number:
                    raise PowerCut
                return real(*arguments)

            with monkeypatch.context() as patch, suppress(PowerCut):
                patch.setattr(LocalFileSystem, name, operation)
                Node(path).kill()
                break
            assert 3 == Node(path).run(1).write(1).last_index


# --- what a node cannot notice -----------------------------------------------------------------------


def test_a_killed_node_does_not_miss_the_batches_of_its_last_second(tmp_path):
    path = tmp_path / "node"
    node = Node(path).run(2.5)
    earlier, promised = shutil.copytree(path / "log", tmp_path / "log"), node.promises()
    node.service.node._runtime.catch_up.stop()
    node.write(1).kill()
    put_back(earlier, path / "log")
    assert start_after(path, "log", promised)
