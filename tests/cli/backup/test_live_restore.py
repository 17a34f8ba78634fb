"""`hraft restore FILE --into ID`, as a real command against real nodes."""

import json
import re
import shlex
import subprocess
from contextlib import ExitStack, closing, contextmanager

import pytest

from hraft import BlockingClient
from hraft.client.errors import Unavailable
from tests.releases import PREVIOUS, unpack_source
from tests.support import certificates, etcdctl
from tests.support.processes import PATIENCE_SECONDS, ProcessCluster, wait_until
from tests.support.requirements import needs_linux, needs_posix, needs_program
from tests.support.restores import AS_ADMIN, Operator, open_gate, secure, undo_command, write_secret
from tests.system.running_programs_cases import PROGRAMS, Programs

pytestmark = [pytest.mark.integration, needs_posix]

#: The large value makes an upload of several parts.
GOOD = {"app/changed": "good", "app/deleted": "good", "app/large": "only in the backup " * 15_000}
RUINED = {"app/added": "ruined", "app/changed": "ruined"}
REJECTED = 5
FORBIDDEN = 7


def listing(node):
    """Return all records of a node, and its revision."""
    headers = None if node.cluster.context is None else AS_ADMIN
    return node.ask("GET", "/v1/kv", headers=headers).json()


def revision_of(node):
    return node.ask("GET", "/v1/kv?count_only").json()["revision"]


def values(node):
    return {pair["key"]: pair["value"] for pair in listing(node)["kvs"]}


def replace_values(node, pairs):
    headers = None if node.cluster.context is None else AS_ADMIN
    assert 200 == node.ask("DELETE", "/v1/kv?all", headers=headers).status
    assert 200 == node.ask("POST", "/key", pairs, headers=headers).status


def lease_ids(node):
    return [lease["id"] for lease in node.ask("GET", "/v1/leases").json()["leases"]]


@contextmanager
def changing_nothing(node, operator):
    """Check that the block changes no record, and leaves no file in the operator's folder."""
    records, files = listing(node), operator.files()
    yield
    assert records == listing(node)
    assert files == operator.files()


def assert_refused(done, cause, code=REJECTED):
    assert cause in done.stderr
    assert code == done.returncode, done.stderr
    assert "Traceback" not in done.stderr


def start_with_backup(cluster, *options):
    """Start a node, and save GOOD as `good.jsonl` in the cluster's folder."""
    [node] = cluster.start(1, *options)
    replace_values(node, GOOD)
    Operator(cluster.folder, node).run("backup", "good.jsonl")
    return node


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory, fork_server):
    with closing(ProcessCluster(tmp_path_factory.mktemp("plain"), fork_server=fork_server)) as cluster:
        yield start_with_backup(cluster, "--quota-mib", "1")


@pytest.fixture(scope="module")
def shared_secure_node(tmp_path_factory, fork_server):
    with closing(ProcessCluster(tmp_path_factory.mktemp("secure"), fork_server=fork_server)) as cluster:
        yield start_with_backup(cluster, *secure(cluster))


@pytest.fixture
def node(shared_node):
    replace_values(shared_node, RUINED)
    return shared_node


@pytest.fixture
def secure_node(shared_secure_node):
    replace_values(shared_secure_node, RUINED)
    return shared_secure_node


@pytest.fixture
def backup(shared_node):
    return shared_node.cluster.folder / "good.jsonl"


@pytest.fixture
def other_backup(shared_secure_node):
    return shared_secure_node.cluster.folder / "good.jsonl"


@pytest.fixture
def operator(node, tmp_path):
    return Operator(tmp_path / "my backups", node)


# --- restoring and undoing ---------------------------------------------------------------------------


def test_a_preview_shows_the_age_the_changes_and_the_id(node, operator, backup):
    with changing_nothing(node, operator):
        done = operator.attempt("restore", backup)
    assert_refused(done, f"add --into {operator.cluster_id}")
    assert re.search(r"good.jsonl was made \d+ (second|minute)s? ago, at 20", done.stderr)
    assert re.search(r"delete 1 key: .?app/added", done.stderr)
    assert re.search(r"change 1 key: .?app/changed", done.stderr)
    assert re.search(r"add 2 keys: .?app/deleted", done.stderr)


def test_the_printed_command_undoes_a_restore(node, operator, backup):
    ruined_revision = listing(node)["revision"]
    done = operator.restore(backup)
    restored_revision = listing(node)["revision"]
    assert GOOD == values(node)
    assert f"restored 3 keys at revision {restored_revision}\n" == done.stdout
    assert ruined_revision < restored_revision

    undone = operator.shell(undo_command(done.stderr))
    assert 0 == undone.returncode, undone.stderr
    assert RUINED == values(node)
    assert restored_revision < listing(node)["revision"]
    assert [] == lease_ids(node)


def test_the_printed_command_has_the_options_for_reaching_the_cluster(secure_node, other_backup, tmp_path):
    operator = Operator(tmp_path / "my backups", secure_node)
    write_secret(operator.folder / "my token", (secure_node.cluster.folder / "admin.token").read_text())
    del operator.environment["HRAFT_CACERT"], operator.environment["HRAFT_TOKEN_FILE"]
    done = operator.restore(other_backup, "-e", operator.endpoints, "--cacert", certificates.ca(), "--token-file", "my token")
    assert GOOD == values(secure_node)
    # The variable stays, so that a faulty command cannot go to the default address.
    assert f"--endpoints {operator.endpoints}" in undo_command(done.stderr)
    undone = operator.shell(undo_command(done.stderr))
    assert 0 == undone.returncode, undone.stderr
    assert RUINED == values(secure_node)


@pytest.mark.parametrize(
    "line",
    ["gzip <{0} >good.gz && hraft restore good.gz", "hraft restore - <{0}", "gzip <{0} | hraft restore -"],
    ids=["gzip", "stdin", "gzip on stdin"],
)
def test_a_backup_may_be_compressed_or_piped(node, operator, backup, line):
    done = operator.shell(f"{line.format(shlex.quote(str(backup)))} --into {operator.cluster_id}")
    assert 0 == done.returncode, done.stderr
    assert GOOD == values(node)


def test_json_has_the_result_and_the_saved_file(node, operator, backup):
    done = operator.restore(backup, "--json", "--save-as", "saved.jsonl")
    saved, cluster_id = operator.folder / "saved.jsonl", operator.cluster_id
    expected = {
        "cluster_id": cluster_id,
        "backup_cluster_id": cluster_id,
        "keys": 3,
        "revision": listing(node)["revision"],
        "saved": str(saved),
        "undo": f"hraft restore '{saved}' --into {cluster_id}",
    }
    assert expected == json.loads(done.stdout)
    assert {"note"} == {name for line in done.stderr.splitlines() for name in json.loads(line)}
    assert 0o600 == saved.stat().st_mode & 0o777


# --- refusals ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("damage", "cause"),
    [
        (lambda data: b"", "is empty"),
        (lambda data: b'{"app/changed": "good"}\n', "is not the header of a snapshot"),
        (lambda data: data[: len(data) // 2], "incomplete"),
        (lambda data: b"".join(data.splitlines(keepends=True)[:-1]), "incomplete"),
        (lambda data: data.replace(b'"store"', b'"stone"'), "checksum"),
        (lambda data: data.replace(b"good", b"food"), "checksum"),
    ],
    ids=["empty", "no backup", "cut in a line", "cut after a line", "changed header", "changed value"],
)
def test_a_damaged_file_is_refused(node, operator, backup, damage, cause):
    (operator.folder / "damaged.jsonl").write_bytes(damage(backup.read_bytes()))
    with changing_nothing(node, operator):
        done = operator.attempt("restore", "damaged.jsonl", "--into", operator.cluster_id)
    assert_refused(done, cause, code=1)
    assert "damaged.jsonl" in done.stderr


def test_the_backup_of_another_cluster_is_refused(node, operator, other_backup):
    with changing_nothing(node, operator):
        done = operator.attempt("restore", other_backup, "--into", operator.cluster_id)
    assert_refused(done, "has been in use; check the file and the endpoints")


@pytest.mark.parametrize("length", [16, 0], ids=["half of the id", "an unset variable"])
def test_a_wrong_id_is_refused(node, operator, backup, length):
    wrong_id = operator.cluster_id[:length]
    with changing_nothing(node, operator):
        done = operator.attempt("restore", backup, "--into", wrong_id)
    assert_refused(done, f"does not have the id {wrong_id!r}")
    assert operator.cluster_id not in done.stderr


def test_a_staging_script_does_not_change_production(node, operator, backup, cluster):
    staging = cluster.node()
    operator.run("restore", backup, staging.directory, "--raddr", staging.raft_address)
    staging.start().wait_until_started()
    staging_id = Operator(cluster.folder, staging).cluster_id
    with changing_nothing(node, operator):
        done = operator.attempt("restore", backup, "--into", staging_id, "--other-cluster")
    assert_refused(done, "check the id, and --endpoints or HRAFT_ENDPOINTS")

    operator.run("-e", staging.http_address, "backup", "staging.jsonl")
    with changing_nothing(node, operator):
        done = operator.attempt("restore", "staging.jsonl", "--into", operator.cluster_id)
    assert_refused(done, f"is a backup of cluster {staging_id}")


def test_a_backup_above_the_quota_is_refused(node, operator, cluster):
    [large] = cluster.start(1)
    cluster.write("first", "x" * 700_000)
    cluster.write("second", "x" * 700_000)
    operator.run("-e", large.http_address, "backup", "large.jsonl")
    with changing_nothing(node, operator):
        done = operator.attempt("restore", "large.jsonl", "--into", operator.cluster_id, "--other-cluster")
    assert_refused(done, f"the quota of {node.node_id} is 1 MiB")


@needs_linux
def test_a_backup_that_exceeds_the_memory_of_a_follower_is_refused(cluster):
    """The follower's memory has room for 12 MiB, which is less than the backup and the present data together."""
    [leader] = cluster.start(1)
    for number in range(7):
        cluster.write(f"large/{number}", "x" * 1_040_000)
    follower = cluster.node("--inmem", join=[leader])
    follower.under = ("sh", "-c", 'ulimit -v 409600 && exec "$@"', "sh")
    follower.start().wait_until_started()
    operator = Operator(cluster.folder / "operator", leader)
    operator.run("backup", "large.jsonl")
    revision = revision_of(leader)
    done = operator.attempt("restore", "large.jsonl", "--into", operator.cluster_id)
    assert_refused(done, f"the memory of {follower.node_id} has room for")
    assert revision == revision_of(leader)
    assert ["large.jsonl"] == operator.files()


def test_only_an_admin_may_restore(secure_node, other_backup, tmp_path):
    operator = Operator(tmp_path, secure_node)
    operator.run("users", "add", "writer", "--role", "write", "--no-password")
    write_secret(tmp_path / "writer.token", operator.run("users", "token", "writer").stdout)
    with changing_nothing(secure_node, operator):
        done = operator.attempt("restore", other_backup, "--into", operator.cluster_id, "--token-file", "writer.token")
    assert_refused(done, "admin", FORBIDDEN)


@needs_program("faketime")
@pytest.mark.parametrize("offset", ["-1h", "+1h"])
def test_a_wrong_clock_is_refused(node, operator, backup, offset):
    with changing_nothing(node, operator):
        done = operator.shell(f"faketime -f {offset} hraft restore {shlex.quote(str(backup))} --into {operator.cluster_id}")
    assert_refused(done, "but the clock of this machine shows")


def test_the_saved_data_replaces_no_file(node, operator, backup):
    (operator.folder / "saved.jsonl").write_text("precious")
    with changing_nothing(node, operator):
        done = operator.attempt("restore", backup, "--into", operator.cluster_id, "--save-as", "saved.jsonl")
    assert_refused(done, "--save-as needs the name of a new file")
    assert "precious" == (operator.folder / "saved.jsonl").read_text()


def test_nothing_is_restored_if_the_present_data_cannot_be_saved(node, operator, backup):
    with changing_nothing(node, operator):
        done = operator.attempt("restore", backup, "--into", operator.cluster_id, "--save-as", "missing/saved.jsonl")
    assert_refused(done, "No such file or directory")


def test_a_cluster_with_an_older_member_is_refused(cluster):
    cluster.release = unpack_source(PREVIOUS, cluster.folder / "previous")
    old = start_with_backup(cluster)
    cluster.release = None
    new = cluster.node(join=[old]).start().wait_until_started()
    for asked in (old, new):
        operator = Operator(cluster.folder / "operator", asked)
        with changing_nothing(asked, operator):
            done = operator.attempt("restore", cluster.folder / "good.jsonl", "--into", operator.cluster_id)
        assert_refused(done, "all of its members have run hraft 0.18 or later")


# --- during an upload --------------------------------------------------------------------------------


def test_a_second_restore_is_refused_during_the_first(node, operator, backup):
    with operator.pausing_restore(backup) as first:
        second = operator.attempt("restore", backup, "--into", operator.cluster_id)
        assert_refused(second, "another restore is running")
        assert RUINED == values(node)
        assert 0 == first.complete().returncode
    assert GOOD == values(node)


def test_a_killed_command_changes_nothing_and_its_upload_ends_with_its_lease(node, operator, backup):
    before = listing(node)
    with operator.pausing_restore(backup) as restore:
        restore.resume()
        restore.wait_for("finish")
    assert before == listing(node)
    [lease] = lease_ids(node)
    assert 200 == node.ask("DELETE", f"/v1/leases/{lease}").status  # This spares the test 30 seconds.
    operator.restore(backup)
    assert GOOD == values(node)


def test_a_restore_whose_lease_has_ended_changes_nothing(node, operator, backup):
    with operator.pausing_restore(backup) as restore:
        [lease] = lease_ids(node)
        assert 200 == node.ask("DELETE", f"/v1/leases/{lease}").status
        done = restore.complete()
    assert_refused(done, "the restore's lease has ended")
    assert "nothing was changed" in done.stderr
    assert RUINED == values(node)


def test_a_backup_lacks_a_partial_upload(cluster, backup):
    scheduled = cluster.folder / "scheduled"
    [node] = cluster.start(1, "--backup-dir", str(scheduled), "--backup-interval", "1")
    operator = Operator(cluster.folder, node)
    replace_values(node, RUINED)
    with operator.pausing_restore(backup, "--other-cluster"):
        operator.run("backup", "middle.jsonl")
        index = node.status()["applied_index"]
        wait_until(lambda: (node.ask("GET", "/v1/status").json()["backups"]["last_index"] or 0) >= index, "a scheduled backup")
        for path in (cluster.folder / "middle.jsonl", max(scheduled.glob("*.jsonl"))):
            assert b"good" not in path.read_bytes()
            assert path.stat().st_size < 10_000
            assert RUINED == json.loads(operator.run("export", "--from-backup", path, "--prefix", "").stdout)


# --- an empty cluster in the place of a lost one -----------------------------------------------------


def lose_disk(node):
    node.kill()
    node.directory = node.cluster.folder / "empty"
    node.start().wait_until_started()


def test_an_empty_cluster_gets_the_users_of_the_lost_one(cluster):
    [node] = cluster.start(1, *secure(cluster))
    operator = Operator(cluster.folder, node)
    operator.run("users", "add", "ada", "--role", "admin", "--no-password")
    write_secret(cluster.folder / "ada.token", operator.run("users", "token", "ada").stdout)
    replace_values(node, GOOD)
    operator.run("backup", "good.jsonl")
    lose_disk(node)
    as_ada = ("--token-file", "ada.token")
    assert FORBIDDEN == operator.attempt("get", "app/changed", *as_ada).returncode

    done = operator.restore("good.jsonl")
    assert "including tokens that were revoked since: ada" in done.stderr
    assert GOOD == values(node)
    assert "good" == operator.run("get", "app/changed", *as_ada).stdout.strip()

    # The undoing removes the user who runs it.
    open_gate(node, AS_ADMIN)
    undone = operator.shell(f"{undo_command(done.stderr)} --token-file ada.token")
    assert 0 == undone.returncode, undone.stderr
    assert {} == values(node)
    assert FORBIDDEN == operator.attempt("get", "app/changed", *as_ada).returncode


def test_running_programs_follow_into_a_filled_cluster(cluster):
    [node] = cluster.start(1)
    operator = Operator(cluster.folder, node)
    cluster.write_all({f"{name}/counter": "1" for name in PROGRAMS})
    with ExitStack() as stack:
        programs = Programs(cluster, [node], stack)
        assert ["True"] * 3 == programs.run("job")
        operator.run("backup", "good.jsonl")
        fences = [int(fence) for fence in programs.run("fence")]
        lose_disk(node)
        assert ["WrongCluster"] * 3 == [error.partition(":")[0] for error in programs.run("read")]

        operator.restore("good.jsonl")
        open_gate(node)
        assert ["2"] * 3 == programs.run("count")
        programs.wait_for("mirrored", "2")
        assert ["False"] * 3 == programs.run("job")
        assert max(fences) < min(int(fence) for fence in programs.run("fence"))


@pytest.mark.usefixtures("may_block")
def test_the_gate_refuses_grants_without_holding_the_request(cluster, backup):
    """If a node held a request until the gate opens, it would grant the lease."""
    leader, follower = cluster.start(2)
    Operator(cluster.folder, leader).restore(backup)
    for node in (leader, follower):
        reply = node.ask("POST", "/v1/leases", {"ttl": 30})
        assert 503 == reply.status
        assert "not done" == reply.json()["outcome"]
        assert "in its first 15 seconds" in reply.json()["detail"]
        for path, body in (("/v3/lease/grant", {"TTL": 30}), ("/v3/lock/lock", {"name": "YQ=="})):
            reply = node.ask("POST", path, body)
            assert 503 == reply.status
            assert "in its first 15 seconds" in reply.json()["message"]
    with BlockingClient(follower.http_address, deadline_seconds=1) as client:
        with pytest.raises(Unavailable, match="in its first 15 seconds"):
            client.lease(30)
        with pytest.raises(Unavailable, match="in its first 15 seconds"):
            client.lock("job").acquire()
        client.put("app/changed", "writes need no lease")


def test_a_restore_into_an_empty_cluster_can_be_undone_while_the_gate_is_closed(cluster, backup):
    [node] = cluster.start(1)
    operator = Operator(cluster.folder, node)
    done = operator.restore(backup)
    undone = operator.shell(undo_command(done.stderr))
    assert 0 == undone.returncode, undone.stderr
    assert {} == values(node)


# --- other features across a restore -----------------------------------------------------------------


def test_the_history_goes_back_and_continues(cluster):
    [node] = cluster.start(1)
    operator = Operator(cluster.folder, node)

    def put(key, value):
        assert 200 == node.ask("PUT", f"/v1/kv/{key}", value).status
        return revision_of(node)

    operator.run("history", "--prefix", "app/", "--enable")
    put("app/colour", b"first")
    saved_revision = put("app/colour", b"second")
    operator.run("backup", "good.jsonl")
    lost_revision = put("app/colour", b"ruined")
    operator.restore("good.jsonl")
    shown = operator.run("history", "app/colour").stdout
    assert "second" in shown
    assert "ruined" not in shown
    assert REJECTED == operator.attempt("undo", "app/colour", lost_revision).returncode

    operator.run("undo", "app/colour", saved_revision)
    assert "first" == node.get("app/colour")
    operator.run("undo", "app/colour", put("app/colour", b"third"))
    assert "first" == node.get("app/colour")


@contextmanager
def running_etcdctl(node, output, *words):
    with output.open("wb") as file:
        command = etcdctl.command(node.http_address, *words)
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file) as process:
            try:
                yield process
            finally:
                process.kill()


@etcdctl.needs_etcd
def test_an_etcd_watch_ends_as_compacted(node, operator, backup, tmp_path):
    output = tmp_path / "watch.log"
    with running_etcdctl(node, output, "watch", "--prefix", "app/", "--rev", str(revision_of(node))) as watch:
        wait_until(lambda: "ruined" in output.read_text(), "the watch has begun")
        operator.restore(backup)
        watch.wait(PATIENCE_SECONDS)
    assert "compacted" in output.read_text()


@etcdctl.needs_etcd
def test_an_etcd_lock_keeps_its_holder_and_a_waiter_does_not_get_it(node, operator, backup, tmp_path):
    def lock_keys():
        return node.ask("GET", "/v1/kv?prefix=job/").json()["kvs"]

    def watchers_count():
        return int(re.search(rb"^hraft_http_watchers (\d+)", node.ask("GET", "/metrics").body, re.MULTILINE)[1])

    with running_etcdctl(node, tmp_path / "holder.log", "lock", "job") as holder:
        [held] = wait_until(lock_keys, "the holder has the lock")
        wait_until(lambda: watchers_count() == 0, "earlier watches have ended")
        with running_etcdctl(node, tmp_path / "waiter.log", "lock", "job", "echo", "acquired") as waiter:
            wait_until(watchers_count, "the waiter waits")
            operator.restore(backup)
            assert 0 != waiter.wait(PATIENCE_SECONDS)
        assert "compacted" in (tmp_path / "waiter.log").read_text()
        assert "acquired" not in (tmp_path / "waiter.log").read_text()
        assert held in lock_keys()
        holder.terminate()
        assert 0 == holder.wait(PATIENCE_SECONDS)
    assert "acquired\n" == etcdctl.etcdctl(node.http_address, "lock", "job", "echo", "acquired")
    for lease in lease_ids(node):
        node.ask("DELETE", f"/v1/leases/{lease}")
