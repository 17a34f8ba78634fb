"""`hraft bench`: measures the throughput and latency of a cluster, and then deletes the keys that it has written.

It writes HTTP requests directly to its connections, because the overhead of the client library would distort the results.
"""

import statistics
from collections.abc import Callable
from time import monotonic
from typing import Any
from urllib.parse import quote

import click
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.endpoints import connectProtocol
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure

from hraft import limits
from hraft.cli.duration_options import Seconds
from hraft.cli.printing import print_error
from hraft.cli.reactor import run_in_reactor
from hraft.cli.session import Session, pass_session
from hraft.client.client import Client
from hraft.client.credentials import Credentials
from hraft.client.drivers.twisted import EndpointFactory
from hraft.client.errors import BadResponse, ClientError, OutcomeUnknown, Unavailable
from hraft.net.addresses import url_of
from hraft.net.certificates import CertificateFiles

PREFIX = "hraft-bench/"


class LoadClient(Protocol):
    """An HTTP connection that sends one request at a time until the time `until`, and records the latency of each.

    It parses only the status and the length of each response.
    """

    def __init__(self, request: Callable[[], bytes], seconds: Callable[[], float], until: float) -> None:
        self._request = request
        self._seconds = seconds
        self._until = until
        self._unread = b""
        self._asked_at = 0.0
        self.latencies_seconds: list[float] = []
        self.failed_count = 0
        self.done: Deferred[None] = Deferred()

    def connectionMade(self) -> None:
        self._ask()

    def _ask(self) -> None:
        assert self.transport is not None
        self._asked_at = self._seconds()
        self.transport.write(self._request())

    def dataReceived(self, data: bytes) -> None:
        self._unread += data
        end = self._unread.find(b"\r\n\r\n")
        if end < 0:
            return
        head = self._unread[:end].lower()
        found = head.find(b"content-length:")
        body_bytes = 0 if found < 0 else int(head[found + 15 :].split(b"\r\n", 1)[0])
        if len(self._unread) < end + 4 + body_bytes:
            return
        self._unread = self._unread[end + 4 + body_bytes :]
        self.latencies_seconds.append(self._seconds() - self._asked_at)
        self.failed_count += not head.startswith(b"http/1.1 2")
        if self._seconds() < self._until:
            self._ask()
        else:
            assert self.transport is not None
            self.transport.loseConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._seconds() < self._until:
            self.failed_count += 1
        self.done.callback(None)


@click.command()
@click.option("--seconds", type=Seconds(min=0.5, max=3600), default=5.0, show_default=True, help="Duration of the measurement.")
@click.option(
    "--clients",
    type=click.IntRange(min=1, max=1000),
    default=16,
    show_default=True,
    help="Number of connections, each with one request at a time.",
)
@click.option("--reads", is_flag=True, help="Measure linearizable reads instead of writes.")
@click.option(
    "--value-bytes", type=click.IntRange(min=0, max=100_000), default=32, show_default=True, help="Size of each value in bytes."
)
@click.option(
    "--keys",
    "keys_count",
    type=click.IntRange(min=1, max=limits.DELETE_KEYS_COUNT),
    default=1_000,
    show_default=True,
    help="Number of different keys to write to. With --reads, a single key is used.",
)
@pass_session
def bench(session: Session, seconds: float, clients: int, reads: bool, value_bytes: int, keys_count: int) -> None:
    """Measure the throughput and latency of the cluster's leader. Uses only keys with the prefix hraft-bench/."""

    async def body(client: Client) -> tuple[list[float], int]:
        from twisted.internet import reactor

        view = await client.cluster()
        endpoint = session.caller.last_url
        leader = next((member for member in view.members if member.is_leader and member.http_address), None)
        if leader is None:
            raise Unavailable("the cluster has no leader, or its HTTP address is unknown")
        url = url_of(leader.http_address or "")
        session.caller.check_safe(url)
        try:
            is_reached = (await client.cluster(url)).cluster_id == view.cluster_id
        except Unavailable, BadResponse:
            is_reached = False
        if not is_reached:
            print_error(f"hraft: this command cannot reach the leader, so it measures through {endpoint}")
            url = endpoint
        await client.put(f"{PREFIX}0", "x" * value_bytes)
        try:
            files = CertificateFiles(session.cert, session.key, session.cacert)
            request = requests(reads, value_bytes, keys_count, session.caller.credentials)
            return await _measure(reactor, EndpointFactory(reactor, files).endpoint(url), seconds, clients, request)
        finally:
            await _delete_keys(client)

    latencies, failed_count = session.run(body, run_in_reactor)
    _print(session, latencies, failed_count, seconds)
    if failed_count:
        raise SystemExit(5)


async def _delete_keys(client: Client) -> None:
    """Delete the keys of the measurement. Any error is raised as OutcomeUnknown, because these keys have been written."""
    try:
        await client.delete_prefix(PREFIX)
    except ClientError as error:
        way_out = f"run `hraft del --prefix {PREFIX}`"
        raise OutcomeUnknown(f"the keys of the measurement may remain; {way_out}. Their deletion failed: {error}") from error


def requests(reads: bool, value_bytes: int, keys_count: int, credentials: Credentials | None = None) -> Callable[[], bytes]:
    """Return a function that creates the next request."""
    number = 0
    value = b"x" * value_bytes
    headers = b"Host: hraft\r\n"
    if credentials is not None:
        headers += b"Authorization: %b\r\n" % credentials.authorization.encode("ascii")

    def request() -> bytes:
        nonlocal number
        number += 1
        path = quote(f"/v1/kv/{PREFIX}{0 if reads else number % keys_count}").encode()
        if reads:
            return b"GET %b HTTP/1.1\r\n%b\r\n" % (path, headers)
        return b"PUT %b HTTP/1.1\r\n%bContent-Length: %d\r\n\r\n%b" % (path, headers, len(value), value)

    return request


async def _measure(
    reactor: Any, endpoint: IStreamClientEndpoint, seconds: float, clients: int, request: Callable[[], bytes]
) -> tuple[list[float], int]:
    until = monotonic() + seconds
    askers = [LoadClient(request, monotonic, until) for _ in range(clients)]
    await DeferredList([connectProtocol(endpoint, asker) for asker in askers], fireOnOneErrback=True)
    await DeferredList([asker.done for asker in askers])
    latencies = sorted(latency for asker in askers for latency in asker.latencies_seconds)
    return latencies, sum(asker.failed_count for asker in askers)


def _print(session: Session, latencies: list[float], failed_count: int, seconds: float) -> None:
    fields = {
        "requests_per_second": round(len(latencies) / seconds, 1),
        "median_ms": round(1000 * statistics.median(latencies), 3) if latencies else None,
        "p99_ms": round(1000 * latencies[int(0.99 * len(latencies))], 3) if latencies else None,
        "max_ms": round(1000 * latencies[-1], 3) if latencies else None,
        "failed": failed_count,
    }
    lines = [f"{name.replace('_', ' ')}\t{value}" for name, value in fields.items()]
    session.printing.result(fields, *lines)
