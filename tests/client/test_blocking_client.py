"""What only concerns BlockingClient: exceptions of the program that uses it, and other systems than Linux."""

import select
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from http.client import HTTPResponse
from urllib.parse import urlsplit

import pytest

from hraft import BlockingClient, Put, Refused, Unavailable, limits
from hraft.client.drivers.blocking import _Response
from hraft.client.routing.sessions import _Session
from tests.support import real_node
from tests.support.requirements import needs_posix

node, endpoint = real_node.node, real_node.endpoint


#: The server sends the signal when the client waits for the rest of a response.
TIME_LIMITS = """
import signal, socket, threading
from http.client import HTTPException
from hraft import BlockingClient, Refused

class TimeLimitExceeded(Exception): pass
class JobTimeout(TimeoutError): pass

listener = socket.create_server(("127.0.0.1", 0))
connections = []

def serve():
    while True:
        connection = listener.accept()[0]
        connections.append(connection)
        if b"/v1/watch" in connection.recv(1000):
            connection.sendall(b"HTTP/1.1 200 OK\\r\\nTransfer-Encoding: chunked\\r\\n\\r\\n")
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

threading.Thread(target=serve, daemon=True).start()
client = BlockingClient(f"http://127.0.0.1:{listener.getsockname()[1]}", deadline_seconds=5)
calls = {
    "get": lambda: client.get("a"),
    "put": lambda: client.put("a", "1"),
    "watch": lambda: next(client.watch("a", since=1)),
    "lock": lambda: client.lock("a").acquire(),
    "items": lambda: next(client.items("a")),
}
for kind in (TimeLimitExceeded, JobTimeout, TimeoutError, OSError, RuntimeError, ValueError, AttributeError):
    def limit(number, frame):
        raise kind("time is up")
    signal.signal(signal.SIGUSR1, limit)
    for name, call in calls.items():
        try:
            call()
        except Exception as error:
            if type(error) is not kind or str(error) != "time is up":
                print(name, kind.__name__, repr(error))
"""


@needs_posix
def test_exceptions_of_signal_handlers_reach_the_program() -> None:
    """Celery and RQ end a task in this way when its time is over. The client must not take it for an error of the network."""
    ended = subprocess.run([sys.executable, "-c", TIME_LIMITS], capture_output=True, text=True, check=False)
    assert (0, "", "") == (ended.returncode, ended.stdout, ended.stderr)


def test_an_exception_at_any_step_of_a_write_does_not_stop_later_writes(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A write that stays in progress would use up the results that the cluster keeps for the session."""

    def script() -> None:
        with BlockingClient(endpoint, deadline_seconds=5) as client:
            with monkeypatch.context() as patch, pytest.raises(RuntimeError, match="time is up"):
                patch.setattr(_Session, "finish", _raise_time_limit)
                client.put("a", "0")
            for number in range(limits.DEFAULTS.session_answers_count + 1):
                client.put("a", str(number))

    with ThreadPoolExecutor(1) as thread:
        thread.submit(script).result()


def _raise_time_limit(*_: object) -> None:
    raise RuntimeError("time is up")


def test_systems_without_poll(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Windows has no `select.poll`, and eventlet removes it. Connections are used again all the same."""
    monkeypatch.delattr(select, "poll", raising=False)

    def script() -> None:
        with BlockingClient(endpoint) as client:
            for number in range(3):
                client.put("a", str(number))
            assert "2" == client.get("a").text  # type: ignore[union-attr]

    with ThreadPoolExecutor(1) as thread:
        thread.submit(script).result()


@pytest.mark.parametrize("closes_early", [False, True])
def test_a_response_that_closes_the_connection(endpoint: str, monkeypatch: pytest.MonkeyPatch, closes_early: bool) -> None:
    """Newer Pythons close such a response with its last byte (cpython#113199). `closes_early` makes older ones do the same."""
    read1 = HTTPResponse.read1

    def read_and_close(response: HTTPResponse, size_bytes: int) -> bytes:
        data = read1(response, size_bytes)
        if response.length == 0:
            response.close()
        return data

    if closes_early:
        monkeypatch.setattr(HTTPResponse, "read1", read_and_close)

    def write_too_much() -> None:
        with BlockingClient(endpoint) as client:
            client.put("a", "x" * 3_000_000)

    with ThreadPoolExecutor(1) as thread, pytest.raises(Refused) as refused:  # This thread has a reactor.
        thread.submit(write_too_much).result()
    assert 413 == refused.value.status


def test_a_watch_without_a_block(endpoint, may_block):
    """It has the changes before its first step. With a block, it begins there."""
    with BlockingClient(endpoint) as client, BlockingClient(endpoint) as other:
        at_once, later = client.watch("early"), client.watch("early")
        other.put("early", "1")
        with later:
            other.put("early", "2")
            assert ["1", "2"] == [next(watch).events[0].record.text for watch in (at_once, later)]


def test_an_observation_as_a_block(endpoint, may_block):
    """Its end closes the watch, and so does the end of a loop."""
    with BlockingClient(endpoint) as client:
        with client.elect("observed").observe() as leaders:
            assert next(leaders) is None
        assert [] == list(leaders)
        for leader in client.elect("observed").observe():
            if leader:
                break
            lease = client.lease().id
            client.put(f"observed/leader-{lease:016x}", "me", lease=lease)
        assert {} == client._wrapped._caller.driver._streams


def test_times_to_live_and_pages(endpoint, may_block):
    """Floats and timedeltas are rounded up. A page iterates over its pairs."""
    with BlockingClient(endpoint) as client:
        assert [60, 60, 61] == [client.lease(ttl).ttl_seconds for ttl in (60.0, timedelta(minutes=1), 60.5)]
        client.put("ttl/a", "", ttl_seconds=timedelta(hours=1))
        client.increment("ttl/b", ttl_seconds=3600.0)
        client.txn(then=[Put("ttl/c", "", ttl_seconds=timedelta(hours=1))])
        with client.lock("timed", ttl_seconds=timedelta(minutes=1)):
            assert [True] * 3 == [client.ttl(pair.key) > 3000 for pair in client.get_many("ttl/")]


def test_slow_name_servers(endpoint, may_block, monkeypatch):
    """The deadline holds, and nothing was sent. The answer serves a later call."""
    answered, asked, resolve = threading.Event(), [], socket.getaddrinfo
    name = urlsplit(endpoint).hostname

    def getaddrinfo(host, *arguments, **options):
        if host == name:
            asked.append(host)
            answered.wait()
        return resolve(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    with BlockingClient(endpoint, idempotent=False) as client:
        with pytest.raises(Unavailable):
            client.revoke(1, within_seconds=0.1)
        answered.set()
        client.put("resolved", "")
    assert [name] == asked


def test_a_response_whose_constructor_was_interrupted_can_be_finalized():
    response = _Response.__new__(_Response)
    response.close()
    assert response.closed
