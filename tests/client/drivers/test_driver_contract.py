"""What the shared code expects of each of the four drivers, and what callbacks may do with each."""

import asyncio
import gc
import math
import os
import socket
import ssl
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from operator import methodcaller

import pytest
import pytest_twisted
from twisted.internet.defer import maybeDeferred

from hraft import AsyncioClient, BlockingClient, Closed, LeaseNotFound, LockLost
from hraft.client.drivers.interface import OWN_CONNECTION, HttpRequest, NotSent, ResponseLost
from hraft.client.results import Event
from hraft.net.urgent_connections import HELLO_BYTES, is_urgent_hello
from tests.support import certificates
from tests.support.client_runners import RUNNERS, in_asyncio
from tests.support.interruptions import TimeLimit, traced
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_posix

pytestmark = pytest.mark.edge


async def waking_only_schedules(client):
    driver, inside, seen = client._scope.driver, threading.local(), []
    begun, woken, done = (driver.latch() for _ in range(3))

    async def task():
        seen.append(getattr(inside, "call", None))
        begun.set()
        await woken.wait(PATIENCE_SECONDS)
        seen.append(getattr(inside, "call", None))
        done.set()

    for call, awaited in ((lambda: driver.start(task), begun), (woken.set, done)):
        inside.call = call
        call()
        inside.call = None
        await awaited.wait(PATIENCE_SECONDS)
    assert [None, None] == seen
    await client.close()


async def closing_in_a_callback(client, cause):
    driver = client._scope.driver
    caused, done = driver.latch(), driver.latch()

    async def shut_down(*_):
        await caused.wait(PATIENCE_SECONDS)
        await client.close()
        await driver.let_others_run()
        done.set()

    await cause(shut_down)
    caused.set()
    await done.wait(PATIENCE_SECONDS)
    assert done.is_set()
    with pytest.raises(Closed):
        await client.get("a")


async def closing_in_on_lost(client):
    async def lose(callback):
        lease = await client.lease(1)
        lease.on_lost(callback)
        lease._keeper.expires_at = 0
        lease.start_keepalive()

    await closing_in_a_callback(client, lose)


async def closing_in_on_change(client):
    async def change(callback):
        await client.mirror("a", on_change=callback).__aenter__()
        await client.put("a", "1")

    await closing_in_a_callback(client, change)


RULES = pytest.mark.parametrize("rule", [waking_only_schedules, closing_in_on_lost, closing_in_on_change])


@RULES
@pytest.mark.parametrize("kind", RUNNERS)
@pytest_twisted.ensureDeferred
async def test_a_real_driver(hraft_node, kind, rule):
    await maybeDeferred(RUNNERS[kind], rule)


@RULES
def test_the_simulated_driver(hraft_cluster, rule):
    cluster = hraft_cluster(seed=1)
    cluster.run(rule(cluster.client()))


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("kind", RUNNERS)
@pytest_twisted.ensureDeferred
async def test_the_end_of_a_scope_ends_a_request_or_a_handshake_that_gets_no_response(kind, scheme, monkeypatch):
    async def rule(client):
        scope = client._scope.child()

        async def end():
            connection = stack.enter_context((await scope.driver.in_thread(listener.accept))[0])
            await scope.driver.in_thread(lambda: connection.recv(1))
            scope.end(Closed("ended"))

        async with client:
            scope.driver.start(end)
            with pytest.raises(Closed, match="ended"):
                await client._scoped(scope).put("a", "1")

    monkeypatch.setattr("hraft.client.routing.caller.attempt_seconds", lambda *_, **__: 3600)
    monkeypatch.setattr(f"hraft.client.drivers.{kind}.CONNECT_TIMEOUT_SECONDS", 3600)
    with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as stack:
        url = f"{scheme}://127.0.0.1:{listener.getsockname()[1]}"
        await maybeDeferred(RUNNERS[kind], rule, url, timeout_seconds=math.inf, deadline_seconds=math.inf)


EMPTY_RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"


@pytest.mark.parametrize(("scheme", "error"), [("http", ResponseLost), ("https", NotSent), ("http", None)])
@pytest.mark.parametrize("kind", RUNNERS)
@pytest_twisted.ensureDeferred
async def test_patience_extends_the_wait_for_a_handshake_or_a_response(kind, scheme, error):
    def patience():
        if not arrived.done():
            return 0.01
        looks.append(1)
        if len(looks) == 3 and error is None:
            arrived.result().sendall(EMPTY_RESPONSE)
        return 0.01 if len(looks) < 3 or error is None else 0

    def accept():
        connection = stack.enter_context(listener.accept()[0])
        connection.recv(9999)
        return connection

    async def rule(client):
        async with client:
            with pytest.raises(error, match=r"timeout|within") if error else ExitStack():
                assert (await client._scope.driver.send(HttpRequest("GET", url, {}, None, 0.05, patience=patience))).status == 200
        assert len(looks) >= 3

    with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as stack, ThreadPoolExecutor(1) as thread:
        listener.settimeout(PATIENCE_SECONDS)
        url, looks, arrived = f"{scheme}://127.0.0.1:{listener.getsockname()[1]}/", [], thread.submit(accept)
        await maybeDeferred(RUNNERS[kind], rule, url)


@pytest.mark.parametrize("kind", RUNNERS)
@pytest_twisted.ensureDeferred
async def test_the_newest_idle_connection_is_used_until_those_to_its_node_are_closed(kind):
    class Echo(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n")
            overlapped.wait(PATIENCE_SECONDS)
            self.wfile.write(b"%5d" % self.client_address[1])

    async def rule(client):
        async def port_of(stream=None):
            stream = stream or await driver.send(HttpRequest("GET", url, {}, None, PATIENCE_SECONDS))
            port = await stream.read(PATIENCE_SECONDS) + await stream.read(PATIENCE_SECONDS)
            await driver.let_others_run()
            return port

        async with client:
            driver = client._scope.driver
            streams = [await driver.send(HttpRequest("GET", url, {}, None, PATIENCE_SECONDS)) for _ in range(2)]
            overlapped.set()
            ports = {await port_of(stream) for stream in streams}
            driver.close_idle_connections("http://127.0.0.1:1")
            assert {await port_of() for _ in range(3)} < ports
            own = await driver.send(HttpRequest("GET", url, dict([OWN_CONNECTION]), None, PATIENCE_SECONDS))
            assert await port_of(own) not in ports
            driver.close_idle_connections(url)
            assert await port_of() not in ports

    with ThreadingHTTPServer(("127.0.0.1", 0), Echo) as server:
        url, overlapped = f"http://127.0.0.1:{server.server_port}/", threading.Event()
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            await maybeDeferred(RUNNERS[kind], rule, url)
        finally:
            server.shutdown()


@pytest.mark.parametrize("kind", RUNNERS)
@pytest_twisted.ensureDeferred
async def test_only_a_renewal_marks_its_new_connection_and_all_calls_share_connections(kind, monkeypatch):
    class NoLeases(BaseHTTPRequestHandler):
        """Like a proxy, this server does not know the marker."""

        protocol_version = "HTTP/1.1"

        def setup(self):
            are_marked.append(is_urgent_hello(self.request.recv(HELLO_BYTES, socket.MSG_PEEK)))
            self.request = context.wrap_socket(self.request, server_side=True)
            super().setup()

        def finish(self):
            super().finish()
            self.request.close()

        def do_POST(self):
            body = b'{"code": "lease_not_found", "status": 404, "detail": "no such lease"}'
            headers = b"Content-Type: application/problem+json\r\nContent-Length: %d" % len(body)
            self.wfile.write(b"HTTP/1.1 404 Not Found\r\n%s\r\n\r\n%s" % (headers, body))

        do_DELETE = do_GET = do_POST

    async def rule(client):
        async with client:
            for calls in ((client.renew, client.revoke), (client.revoke, client.renew)):
                client._scope.driver.close_idle_connections(url)
                for call in calls:
                    with pytest.raises(LeaseNotFound):
                        await call(1)
                    await client._scope.driver.let_others_run()

    monkeypatch.setattr("hraft.client.routing.caller.attempt_seconds", lambda *_, **__: PATIENCE_SECONDS)
    made, context, are_marked = certificates.node("127.0.0.1"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    context.load_cert_chain(made.certificate, made.key)
    context.set_alpn_protocols(["h2", "http/1.1"])
    with ThreadingHTTPServer(("127.0.0.1", 0), NoLeases) as server:
        url = f"https://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            await maybeDeferred(RUNNERS[kind], rule, url, cacert=certificates.ca(), idempotent=False)
        finally:
            server.shutdown()
    assert [True, False] == are_marked


@pytest.mark.parametrize("is_urgent", [False, True])
@pytest.mark.parametrize("kind", RUNNERS)
@pytest_twisted.ensureDeferred
async def test_a_proxy_can_insist_on_another_curve(kind, is_urgent, monkeypatch):
    class Empty(BaseHTTPRequestHandler):
        def do_GET(self):
            self.wfile.write(EMPTY_RESPONSE)

    async def rule(client):
        async with client:
            stream = await client._scope.driver.send(HttpRequest("GET", url, {}, None, PATIENCE_SECONDS, is_urgent=is_urgent))
            assert stream.status == 200

    monkeypatch.setattr("hraft.client.drivers.tls._HAS_SLOW_DEFAULT_CURVE", True)
    made, context = certificates.node("127.0.0.1"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(made.certificate, made.key)
    context.set_ecdh_curve("secp384r1")
    with ThreadingHTTPServer(("127.0.0.1", 0), Empty) as server:
        url, server.socket = f"https://127.0.0.1:{server.server_port}/", context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            await maybeDeferred(RUNNERS[kind], rule, url, cacert=certificates.ca())
        finally:
            server.shutdown()


def test_threads_write_without_a_deadline(hraft_node, may_block):
    with BlockingClient(deadline_seconds=math.inf, timeout_seconds=math.inf) as client, ThreadPoolExecutor(80) as threads:
        assert list(range(1, 401)) == sorted(threads.map(client.increment, ["a"] * 400))


def test_a_holder_is_told_although_the_program_has_cancelled_all_tasks(hraft_node):
    async def main():
        async with AsyncioClient() as client:
            lost, lease = asyncio.Event(), (await client.lease(1)).start_keepalive()
            lease.on_lost(lost.set)
            await asyncio.sleep(0)
            _cancel_other_tasks()
            lease._keeper.expires_at = 0
            await asyncio.wait_for(lost.wait(), PATIENCE_SECONDS)

    in_asyncio(main())


def _cancel_other_tasks():
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()


@pytest.mark.parametrize("kind", ["on_lost", "on_change"])
def test_a_task_that_a_callback_returns_is_not_cancelled_through_the_client(hraft_node, kind):
    async def main():
        main_task, ended = asyncio.current_task(), asyncio.get_running_loop().create_future()

        async def shut_down():
            for _ in range(3):  # Until the client awaits this task, if it does.
                await asyncio.sleep(0)
            for task in asyncio.all_tasks() - {asyncio.current_task(), main_task}:
                task.cancel()
            await asyncio.sleep(0)

        def callback(*_):
            task = asyncio.create_task(shut_down())
            task.add_done_callback(ended.set_result)
            return task

        async with AsyncioClient() as client, client.mirror("a", on_change=callback if kind == "on_change" else None):
            lease = await client.lease(3600)
            if kind == "on_lost":
                lease.on_lost(callback)
            await client.put("a", "1")
            lease._keeper.lose()
            assert not (await asyncio.wait_for(ended, PATIENCE_SECONDS)).cancelled()

    in_asyncio(main())


def test_on_change_goes_on_if_its_task_is_cancelled_before_its_first_step(hraft_node):
    async def main():
        changed = asyncio.Event()
        async with AsyncioClient() as client, client.mirror("a", on_change=lambda _: changed.set()) as mirror:
            follower = mirror._slot.synchronizer
            follower._changes.add(1, [Event("delete", b"a", 1, None, None)])
            follower._changes.deliver()
            _cancel_other_tasks()
            await asyncio.wait_for(changed.wait(), PATIENCE_SECONDS)

    in_asyncio(main())


@needs_posix
def test_a_collected_client_leaves_a_file_alone_that_has_taken_the_number_of_its_socket(hraft_node, may_block, tmp_path):
    client = BlockingClient()
    client.get("a")
    [[(connection, _)]] = client._wrapped._caller.driver._idle.values()
    number = connection.sock.fileno()
    with (tmp_path / "file").open("w") as file:
        os.dup2(file.fileno(), number)
    del client, connection
    gc.collect()
    os.close(number)


def _enter_in_a_function(manager):
    ExitStack().enter_context(manager)


def _keep_after_a_check(manager):
    with ExitStack() as stack:
        stack.enter_context(manager)
        stack.pop_all()


def _enter_after_a_lookup(manager):
    leave = manager.__exit__
    manager.__enter__()
    del leave


@pytest.mark.parametrize("enter", [_enter_in_a_function, _keep_after_a_check, _enter_after_a_lookup, methodcaller("__enter__")])
def test_a_block_that_was_never_left_goes_on_without_a_reference(hraft_node, may_block, enter):
    """Python promises that a collected ExitStack calls nothing."""
    with BlockingClient() as client:
        managers = [client.lock("lock", ttl_seconds=3600), client.once("job", "1"), client.lease(3600)]
        lease = managers[2]._keeper
        for manager in managers:
            enter(manager)
        scopes = [managers[0]._contender.acquisition.scope, managers[1]._job.contender.acquisition.scope, lease.scope]
        del manager, managers
        gc.collect()
        assert [scope.reason for scope in scopes] == [None] * 3
        assert client.lock("lock").holder()


def test_a_mirror_follows_its_keys_after_its_exit_stack_was_dropped(hraft_node, may_block):
    with BlockingClient() as client:
        mirror = client.mirror("dropped/")
        _keep_after_a_check(mirror)
        client.put("dropped/a", "1")
        mirror.sync()
        assert "1" == mirror["a"].text


def test_a_with_statement_that_never_calls_its_exit_releases_the_lock_and_logs_that(hraft_node, may_block, caplog):
    """A signal handler can raise an exception before the first line of `__exit__`."""

    def interrupt_exit(frame):
        if frame.f_code.co_name == "__exit__":
            raise TimeLimit

    def program():
        with lock:
            pass

    with BlockingClient() as client:
        lock = client.lock("interrupted", ttl_seconds=3600)
        assert isinstance(traced(program, interrupt_exit), TimeLimit)
        wait_until(lambda: not lock.holder(), "the lock is released")
    assert "releasing the lock 'interrupted'" in caplog.text


def test_an_acquired_lock_needs_no_reference(hraft_node, may_block):
    with BlockingClient() as client:
        client.lock("acquired", ttl_seconds=3600).acquire()
        gc.collect()
        assert client.lock("acquired").holder()


def test_the_thread_of_on_lost_can_acquire_the_lock_again_for_its_block(hraft_node, may_block):
    with BlockingClient() as client:
        lock, again = client.lock("a", ttl_seconds=3600), threading.Event()
        with lock as fence:
            lock.on_lost(lambda: (lock.acquire(), again.set()))
            client.delete(fence.key)
            with pytest.raises(LockLost):
                lock.put("b", "1")
            assert again.wait(PATIENCE_SECONDS)
            lock.put("b", "1")
        assert lock.holder() is None


FIRST_CALLS = """
import sys
from hraft import BlockingClient

with BlockingClient() as client:
    client.mirror("b")  # The first thread of a client needs `logging`.
    before = set(sys.modules)
    with client.lock("a") as fence, client.lease(60), client.watch("a") as changes:
        client.put("a", str(fence.revision))
        next(changes)
    with client.once("a", "1") as run:
        assert run
        client.increment("b")
    client.elect("a").campaign("me")
    print(sorted(set(sys.modules) - before))
"""


def test_recipes_import_nothing_once_a_client_has_a_thread(hraft_node):
    """Python ignores the exception of a signal handler at some points of an import, so a time limit would be lost."""
    environment = {name: value for name, value in os.environ.items() if name not in ("LOGNAME", "USER", "LNAME")}
    assert "[]" == subprocess.check_output([sys.executable, "-c", FIRST_CALLS], env=environment, text=True).strip()
