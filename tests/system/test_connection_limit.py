"""Real nodes with few files, which clients fill. `tests/http/test_connection_limit.py` tries each door in memory."""

import asyncio
import http.client
import os
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from functools import partial

import pytest

from hraft import AsyncioClient, Credentials, limits
from hraft.auth.users import edit_users, hash_token
from hraft.kv.users import User
from hraft.storage.log import SEGMENT_BYTES
from tests.support import certificates
from tests.support.client_threads import in_thread
from tests.support.processes import PATIENCE_SECONDS, Node, ProcessCluster, wait_until
from tests.support.requirements import needs
from tests.support.web_doubles import get

pytestmark = [pytest.mark.integration, needs("linux", sys.platform == "linux", "the tests count the files in /proc")]

PLACES_COUNT = 8
FILES_COUNT = PLACES_COUNT + limits.RESERVED_FILES_COUNT
ADMIN = {"Authorization": "Bearer of-admin"}


class Filled:
    """A node with logins, and connections to it that the test never closes."""

    def __init__(self, cluster: ProcessCluster, has_tls: bool, stack: ExitStack) -> None:
        self._stack = stack
        users = str(cluster.folder / "users")
        edit_users(users, lambda found: found.update(admin=User("admin", "admin", tokens=(hash_token("of-admin"),))))
        self.tls_options = []
        if has_tls:
            made = certificates.node("localhost", "127.0.0.1")
            self.tls_options = ["--cacert", certificates.ca()]
            cluster.context = ssl.create_default_context(cafile=certificates.ca())
            cluster.certificates_of = lambda _: [f"--cert={made.certificate}", f"--key={made.key}", *self.tls_options]
        self.node: Node = cluster.node("--auth", f"file:{users}", "--snapshot-entries", "3")
        self.node.under = ("sh", "-c", f'ulimit -n {FILES_COUNT}; exec "$@"', "sh")
        self.node.start().wait_until_started()
        self.url = f"{'https' if has_tls else 'http'}://localhost:{self.node.http_port}"

    def connect(self, request: bytes = b"") -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", self.node.http_port), PATIENCE_SECONDS)
        if self.node.cluster.context is not None:
            connection = self.node.cluster.context.wrap_socket(connection, server_hostname="localhost")
        self._stack.enter_context(connection).sendall(request)
        return connection

    def files_count(self) -> int:
        assert self.node.process is not None
        return len(os.listdir(f"/proc/{self.node.process.pid}/fd"))

    def is_written(self) -> bool:
        return self.node.ask("PUT", "/v1/kv/a", b"b", headers=ADMIN).status in (200, 201)


@pytest.fixture(params=["plain", "tls"])
def filled(request: pytest.FixtureRequest, cluster: ProcessCluster) -> Iterator[Filled]:
    with ExitStack() as stack:
        yield Filled(cluster, request.param == "tls", stack)


def test_clients_without_a_login_take_neither_the_places_nor_the_files(filled: Filled) -> None:
    """They reach the HTTP port and the Raft port, and neither read nor close."""
    counts = []
    with ExitStack() as stack:
        for number in range(FILES_COUNT):
            with suppress(ConnectionError, ssl.SSLError):
                filled.connect(get("/v1/discovery"))
            if number % 2:
                stack.enter_context(socket.create_connection(("127.0.0.1", filled.node.raft_port), PATIENCE_SECONDS))
            counts.append(filled.files_count())
        for _ in range(4):
            wait_until(filled.is_written, "a user writes")
    # The node has no connections to other members.
    assert max(counts) <= FILES_COUNT - 2 * limits.MEMBERS_COUNT
    assert "Too many open files" not in filled.node.log()


def test_an_admin_removes_the_user_who_has_filled_a_node(filled: Filled) -> None:
    node = filled.node
    for name in ("greedy", "other"):
        assert node.ask("POST", "/v1/users", {"user": name, "role": "read"}, headers=ADMIN).status == 201
    token = node.ask("POST", "/v1/users/greedy/tokens", headers=ADMIN).json()["token"]
    login = f"Authorization: Bearer {token}"
    watches = [filled.connect(get("/v1/watch?key=a", login)) for _ in range(PLACES_COUNT * 3 // 4)]
    assert all(watch.recv(12) == b"HTTP/1.1 200" for watch in watches)

    def is_full() -> bool:
        return filled.connect(get("/v1/kv/a", login)).recv(12) == b"HTTP/1.1 503"

    wait_until(is_full, "the node is full")
    curl = ["curl", "--fail", "-X", "DELETE", "-H", f"Authorization: {ADMIN['Authorization']}", *filled.tls_options]
    subprocess.run([*curl, "--noproxy", "*", f"{filled.url}/v1/users/other"], check=True, capture_output=True)
    wait_until(is_full, "the node is full")
    token_file = node.cluster.folder / "token"
    token_file.write_text("of-admin")
    token_file.chmod(0o600)
    hraft = [sys.executable, "-m", "hraft", "--endpoints", filled.url, "--token-file", str(token_file), *filled.tls_options]
    done = subprocess.run([*hraft, "users", "remove", "greedy"], env=node.cluster.environment, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
    wait_until(filled.is_written, "the watches of the user have ended")


@in_thread
def test_concurrent_locks_are_released_at_the_connection_limit(filled: Filled) -> None:
    def is_full() -> bool:
        return filled.connect(get("/v1/kv/a", f"Authorization: {ADMIN['Authorization']}")).recv(12) == b"HTTP/1.1 503"

    def keys_count() -> int:
        return filled.node.ask("GET", "/v1/status", headers=ADMIN).json()["keys_count"]

    async def record_status(exchange, *arguments):
        response = await exchange(*arguments)
        statuses.append(response.status)
        return response

    async def main() -> None:
        cacert = certificates.ca() if filled.tls_options else None
        async with AsyncioClient(filled.url, cacert=cacert, credentials=Credentials.of_token("of-admin")) as client:
            locks = [client.lock(f"order/{number}", ttl_seconds=600) for number in range(20)]
            await asyncio.gather(*(lock.acquire() for lock in locks))
            assert 20 == keys_count()
            client._caller.driver.close_idle_connections()
            await asyncio.to_thread(wait_until, is_full, "the node is full")
            batches = client._caller.batches
            batches._exchange = partial(record_status, batches._exchange)
            await asyncio.gather(*(lock.release() for lock in locks))
            assert {200} == set(statuses), "no release has needed a retry"
            assert 0 == keys_count()

    statuses = []
    asyncio.run(main())


def test_refused_clients_are_not_reset_when_their_files_are_needed(cluster: ProcessCluster) -> None:
    """After a reset, a client that sends its request late would not know that the request was refused."""
    with ExitStack() as stack:
        filled = Filled(cluster, False, stack)
        for _ in range(PLACES_COUNT):
            filled.connect(get("/v1/kv/a", f"Authorization: {ADMIN['Authorization']}")).recv(12)
        silent = [filled.connect() for _ in range(2 * limits.HTTP_REFUSED_COUNT)]
        with silent[limits.HTTP_REFUSED_COUNT].makefile("rb") as response:
            assert b"too_many_connections" in response.read()


def test_a_node_without_free_files_waits_and_loses_nothing(cluster: ProcessCluster) -> None:
    """The limit of the running process is lowered while it needs a snapshot and a new segment."""
    import resource

    node = cluster.node("--snapshot-entries", "3").start().wait_until_started()
    assert node.process is not None
    connection = http.client.HTTPConnection("127.0.0.1", node.http_port, timeout=PATIENCE_SECONDS)
    value = b"x" * 2_000_000
    with closing(connection):
        connection.request("GET", "/livez")
        connection.getresponse().read()
        before = resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (3, before[1]))
        for number in range(SEGMENT_BYTES // len(value) + 2):
            connection.request("PUT", f"/v1/kv/{number}", value)
            body = connection.getresponse().read()
    assert b"no more files can be opened" in body
    node.wait_for_log("alarm disk_full: no more files can be opened")
    node.wait_for_log("could not take a snapshot, retrying later: no more files can be opened")
    resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, before)
    node.wait_for_log("alarm disk_full has ended")
    assert "disk is full" not in node.log()
    node.kill()
    node.start().wait_until_started()
    assert {node.ask("GET", f"/v1/kv/{each}").status for each in range(number + 1)} == {200}
