"""One name is one lock: for Python, the command, etcdctl, the manual's script with curl, and the previous release."""

import json
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from hashlib import sha256

import pytest

from hraft import BlockingClient, Credentials
from hraft.client.errors import Forbidden, LockTimeout
from tests.releases import PREVIOUS, unpack_source
from tests.support.client_threads import in_thread
from tests.support.etcdctl import command, needs_etcd
from tests.support.pages import first_block
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_program

pytestmark = pytest.mark.integration

needs_curl, needs_jq = needs_program("curl"), needs_program("jq")


@contextmanager
def other_client(node, kind):
    """Run a program that creates the file `began` when it has the lock, and keeps the lock until the file `end` exists."""
    folder, environment = node.cluster.folder, dict(node.cluster.environment)
    (folder / "work").write_text("#!/bin/sh\ntouch began; until test -e end; do sleep 0.05; done\n")
    (folder / "work").chmod(0o755)
    if kind == "curl":
        words = ["sh", "-c", first_block("use/command-line.md", "A lock").replace("localhost:11000", node.http_address)]
    elif kind == "etcdctl":
        words = command(node.http_address, "lock", "nightly", "./work")
    else:
        environment["PYTHONPATH"] = str(unpack_source(kind, folder / "release"))
        words = [sys.executable, "-m", "hraft", "-e", node.http_address, "lock", "nightly", "./work"]
    with subprocess.Popen(words, cwd=folder, env=environment, stdin=subprocess.DEVNULL, start_new_session=True) as process:
        try:
            yield process
        finally:
            (folder / "end").touch()
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def hraft(node, *words):
    words = [sys.executable, "-m", "hraft", "-e", node.http_address, *words]
    return subprocess.run(words, env=node.cluster.environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS)


@pytest.mark.parametrize(
    "kind", [pytest.param("curl", marks=[needs_curl, needs_jq]), pytest.param("etcdctl", marks=needs_etcd), PREVIOUS]
)
@in_thread
def test_each_waits_for_the_other(cluster, kind):
    [node], began = cluster.start(1, "--inmem"), cluster.folder / "began"
    with ThreadPoolExecutor() as threads, BlockingClient(node.http_address) as client:
        lock = client.lock("nightly", ttl_seconds=600)
        lock.acquire()
        with other_client(node, kind) as other:
            wait_until(lambda: client.count("nightly/") == 2, "the other client waits")
            assert os.getpid() == lock.holder().process_id
            assert not began.exists()
            lock.release()
            wait_until(began.exists, "the other client has the lock")
            with pytest.raises(LockTimeout):
                lock.acquire(0)
            if kind == "etcdctl":
                refused = hraft(node, "lock", "nightly", "--limit", "2", "--wait", "0", "echo", "BOTH")
                assert (1, "") == (refused.returncode, refused.stdout)
                assert f"held by {lock.holder()}" in refused.stderr
                assert f"held by {lock.holder()}\n" == hraft(node, "lock", "--show", "nightly").stdout
            turn = threads.submit(lock.acquire)
            wait_until(lambda: client.count("nightly/") == 2, "this client waits")
            assert not turn.done()
            (cluster.folder / "end").touch()
            assert 0 == other.wait(PATIENCE_SECONDS)
            assert turn.result(PATIENCE_SECONDS) == lock.fence
            assert (kind == "curl") == (client.get("report") is not None)


@needs_etcd
@in_thread
def test_both_releases_and_etcdctl_work_in_the_order_of_their_arrival(cluster):
    """Each kind of client follows each other kind, and itself."""
    [node], folder = cluster.start(1, "--inmem"), cluster.folder
    # The start of Python takes long enough for a second holder to begin its work meanwhile.
    (folder / "work").write_text(f'echo begin $1 >> log; "{sys.executable}" -c pass; echo end $1 >> log')
    previous = {**cluster.environment, "PYTHONPATH": str(unpack_source(PREVIOUS, folder / "release"))}
    ours = [sys.executable, "-m", "hraft", "-e", node.http_address, "lock", "nightly"]
    etcdctl = command(node.http_address, "lock", "nightly")
    new, old, etcd = (ours, cluster.environment), (ours, previous), (etcdctl, cluster.environment)
    arrivals = [new, old, old, etcd, etcd, new, etcd, old, new]
    with BlockingClient(node.http_address) as client, ExitStack() as stack:
        processes = []
        with client.lock("nightly", ttl_seconds=600):
            for number, (words, environment) in enumerate(arrivals):
                process = subprocess.Popen([*words, "sh", "work", str(number)], cwd=folder, env=environment)
                processes.append(stack.enter_context(process))
                stack.callback(process.kill)
                wait_until(lambda: client.count("nightly/") == len(processes) + 1, "the client waits")
            assert not (folder / "log").exists()
        for process in processes:
            assert 0 == process.wait(PATIENCE_SECONDS)
        assert 0 == client.count("nightly/")
    expected = [f"{step} {number}" for number in range(len(arrivals)) for step in ("begin", "end")]
    assert expected == (folder / "log").read_text().splitlines()


@needs_curl
@needs_jq
def test_the_script_writes_nothing_after_it_has_lost_the_lock(cluster):
    [node] = cluster.start(1, "--inmem")
    with other_client(node, "curl") as script:
        wait_until((cluster.folder / "began").exists, "the script has the lock")
        node.ask("DELETE", "/v1/kv?prefix=nightly/")
        (cluster.folder / "end").touch()
        assert 1 == script.wait(PATIENCE_SECONDS)
    assert 404 == node.ask("GET", "/v1/kv/report").status


@needs_curl
@needs_jq
def test_the_script_releases_the_lock_after_a_signal(cluster):
    [node] = cluster.start(1, "--inmem")
    with other_client(node, "curl") as script:
        wait_until((cluster.folder / "began").exists, "the script has the lock")
        os.killpg(script.pid, signal.SIGTERM)
        assert 130 == script.wait(PATIENCE_SECONDS)
    assert 0 == node.ask("GET", "/v1/locks").json()["count"]


@needs_curl
@needs_jq
@in_thread
def test_the_script_can_be_killed_while_it_waits(cluster):
    [node] = cluster.start(1, "--inmem")
    with BlockingClient(node.http_address) as client, client.lock("nightly"), other_client(node, "curl") as script:
        wait_until(lambda: client.count("nightly/") == 2, "the script waits")
        script.terminate()
        assert -signal.SIGTERM == script.wait(PATIENCE_SECONDS)


@in_thread
def test_a_user_who_is_limited_to_the_keys_of_the_queue(cluster):
    token, users = "hraft_" + "t" * 43, cluster.folder / "users"
    rules = [{"prefix": "/nightly/lock-", "access": "write"}]
    user = {"user": "job", "role": "write", "tokens": [f"sha256${sha256(token.encode()).hexdigest()}"], "keys": rules}
    users.write_text(json.dumps(user) + "\n")
    users.chmod(0o600)
    [node] = cluster.start(1, "--inmem", "--auth", f"file:{users}")
    with BlockingClient(node.http_address, credentials=Credentials.of_token(token)) as client:
        with client.lock("/nightly", description="first", raise_if_lost=True):
            assert "first" == client.lock("/nightly").holder().description
            with pytest.raises(LockTimeout, match="first"):
                client.lock("/nightly").acquire(0)
        with pytest.raises(Forbidden):
            client.lock("other").acquire(0)
