"""Running clients continue in a restored or recovered cluster, also without threads and with short deadlines."""

import signal
import time
from contextlib import ExitStack, suppress

import pytest

from hraft import BlockingClient
from hraft.cli.backup.recovery import planned_recovery, restore
from hraft.client.drivers import uwsgi
from hraft.client.errors import OutcomeUnknown, Unavailable
from tests.support.processes import wait_until
from tests.support.requirements import needs_posix
from tests.support.restores import open_gate
from tests.system.running_programs_cases import LOCK_SECONDS, PROGRAMS, Programs, hraft

pytestmark = [pytest.mark.long, needs_posix, pytest.mark.usefixtures("may_block")]

#: A killed node refuses connections. A suspended node is unresponsive, like a machine that is off.
losses = pytest.mark.parametrize("loss", ["SIGKILL", "SIGSTOP"])


@pytest.fixture
def nodes(cluster):
    nodes = cluster.start(3)
    cluster.write("web/colour", "old")
    for node in nodes:
        node.wait_for_value("web/colour", "old")
    return nodes


def client_of(nodes, **options):
    return BlockingClient([node.http_address for node in nodes], **options)


def lose_all_but_the_first_directory(nodes, loss):
    """Send the signal `loss` to the other nodes, and kill the first node. Return the path to which its directory has moved."""
    first, *others = nodes
    for node in others:
        node.send_signal(getattr(signal, loss))
    first.kill()
    return first.directory.rename(f"{first.directory}.old")


def has_written(client, value):
    with suppress(Unavailable, OutcomeUnknown):
        return client.put("web/colour", value)
    return None


@losses
@pytest.mark.parametrize("has_threads", [True, False], ids=["threads", "no threads"])
def test_a_mirror_follows_a_restore(cluster, nodes, monkeypatch, caplog, has_threads, loss):
    monkeypatch.setattr(uwsgi, "lacks_threads", lambda: not has_threads)
    first, backup = nodes[0], cluster.folder / "backup"
    snapshot = first.ask("GET", "/v1/snapshot")
    backup.write_bytes(snapshot.body)
    cluster.write("web/colour", "wrong")
    with client_of(nodes) as client:
        settings = client.mirror("web/")
        wait_until(lambda: settings["colour"].text == "wrong", "the mirror has the wrong value")
        assert has_threads != settings._slot.is_polling
        lose_all_but_the_first_directory(nodes, loss)
        restore(str(backup), str(first.directory), first.raft_address, first.raft_address, has_users=False)
        first.start().wait_until_started()
        written = first.ask("PUT", "/v1/kv/web/colour", b"red")
        wait_until(lambda: settings["colour"].text == "red", "the mirror follows the restore")
    old, new = (reply.headers["x-hraft-cluster"] for reply in (snapshot, written))
    assert 1 == caplog.text.count(f"has left cluster {old}, and now uses cluster {new}")


@losses
@pytest.mark.parametrize("has_threads", [True, False], ids=["threads", "no threads"])
def test_writes_with_a_short_deadline_reach_a_recovered_node(nodes, has_threads, loss):
    first = nodes[0]
    with client_of(nodes, deadline_seconds=0.5) as client, uwsgi.forbidding_threads(not has_threads):
        wait_until(lambda: has_written(client, "before"), "the client writes")
        moved = lose_all_but_the_first_directory(nodes, loss)
        planned_recovery(str(moved), None).carry_out(str(first.directory))
        first.start().wait_until_started()
        wait_until(lambda: has_written(client, "after"), "the client writes to the recovered node")
    assert "after" == first.get("web/colour")


def restart_in(node, folder_name):
    """Kill the node, and start it with another data directory."""
    node.kill()
    node.directory = node.cluster.folder / folder_name
    node.start().wait_until_started()


def restore_into(node, backup_name, folder_name):
    node.kill()
    hraft(node.cluster, "restore", backup_name, folder_name, "--raddr", node.raft_address)
    restart_in(node, folder_name)
    open_gate(node)


def assert_programs_continue(programs, count):
    """Check reads, writes, mirrors and jobs in a cluster whose counters are at `count`."""
    assert [str(count)] * 3 == programs.run("read")
    assert [str(count + 1)] * 3 == programs.run("count")
    programs.wait_for("mirrored", str(count + 1))
    assert ["False"] * 3 == programs.run("job")


def test_programs_refuse_an_empty_cluster_and_follow_each_restore_and_recovery(cluster):
    [node] = cluster.start(1)
    for name in PROGRAMS:
        cluster.write(f"{name}/counter", "1")
    with ExitStack() as stack:
        programs = Programs(cluster, [node], stack)
        assert ["True"] * 3 == programs.run("job")
        hraft(cluster, "-e", node.http_address, "backup", "first.jsonl")
        wait_until(lambda: programs.cached_values() == ["1"] * 3, "the mirrors write their cache files")
        expires_at = time.monotonic() + LOCK_SECONDS
        programs.run("acquire")
        assert ["True"] * 3 == programs.run("is_held")

        restart_in(node, "empty")
        for step in ("read", "job"):
            assert ["WrongCluster"] * 3 == [error.partition(":")[0] for error in programs.run(step)]
        programs.wait_for("is_held", "False")
        assert time.monotonic() < expires_at
        assert ["LockLost"] * 3 == [error.partition(":")[0] for error in programs.run("release")]
        wait_until(lambda: all(programs.have_logged("no longer follows changes")), "the mirrors warn")
        assert ["1"] * 3 == programs.run("mirrored")
        assert ["1"] * 3 == programs.cached_values()
        assert [] == node.ask("GET", "/v1/kv").json()["kvs"]

        restore_into(node, "first.jsonl", "restored")
        assert_programs_continue(programs, 1)
        assert ["3"] * 3 == programs.run("count")
        programs.wait_for("mirrored", "3")

        restore_into(node, "first.jsonl", "restored-again")
        assert_programs_continue(programs, 1)

        hraft(cluster, "-e", node.http_address, "backup", "second.jsonl")
        restore_into(node, "second.jsonl", "restored-from-restored")
        assert_programs_continue(programs, 2)

        node.kill()
        hraft(cluster, "recover", node.directory, "recovered")
        restart_in(node, "recovered")
        open_gate(node)
        assert_programs_continue(programs, 3)
