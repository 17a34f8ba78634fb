"""What test_snapshot.py shares with its slow tests in tests/slow/edges/web/admin."""

from __future__ import annotations

from functools import partial

from tests.support.watch_cases import WatchTestCase, unchunked
from tests.support.watch_doubles import put
from tests.support.web_doubles import Client

PATH = "/v1/snapshot"


def read_of(data: bytes) -> partial[bytes]:
    return partial(lambda all_, offset, length: all_[offset : offset + length], data)


class BackupCase(WatchTestCase):
    def fill(self, count: int = 400, size: int = 4096) -> None:
        for number in range(count):
            self.node.put(put(f"k{number:04d}", "x" * size))

    def body(self, client: Client) -> tuple[bytes, bool]:
        """What has come of the file, and whether the answer has ended as it should."""
        head, _, rest = client.received().partition(b"\r\n\r\n")
        self.assertIn(b"HTTP/1.1 200 OK", head)
        return unchunked(rest)

    def connect_slow(self) -> Client:
        """A client that has asked and read nothing yet."""
        client = self.served.connect()
        client.transport.is_slow_to_send = True
        client.send(b"GET %b HTTP/1.1\r\nHost: h\r\n\r\n" % PATH.encode())
        self.node.asked[-1].answer.callback(1)
        return client
