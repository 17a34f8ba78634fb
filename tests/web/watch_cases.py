"""The base of tests that read a stream of changes."""

import json
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.web_doubles import Client, SiteHarness, get


def unchunked(data: bytes) -> tuple[bytes, bool]:
    """What chunks hold, and whether the last one has come."""
    body, rest = b"", data
    while rest:
        size, _, rest = rest.partition(b"\r\n")
        length = int(size, 16)
        if not length:
            return body, True
        body, rest = body + rest[:length], rest[length + 2 :]
    return body, False


class WatchTestCase(SynchronousTestCase):
    """A site with a fake node."""

    def setUp(self) -> None:
        self.served = SiteHarness()
        self.node = self.served.node
        self.head = b""

    def tearDown(self) -> None:
        for client in self.served.clients:
            if not client.is_closed:
                client.hang_up()
        self.assertEqual([], self.served.clock.getDelayedCalls())

    def ask(self, path: str, *headers: str, method: str = "GET") -> Client:
        """Send a request for a watch, and let the node confirm that it is up to date."""
        client = self.served.connect()
        client.send(get(path, *headers, method=method))
        for asked in self.node.asked:
            if not asked.answer.called:
                asked.answer.callback(1)
        return client

    def watch(self, query: str = "", *headers: str) -> Client:
        client = self.ask(f"/v1/watch{query}", *headers)
        self.head, _, rest = client.transport.value().partition(b"\r\n\r\n")
        self.assertIn(b"HTTP/1.1 200 OK", self.head)
        client.transport.io.seek(0)
        client.transport.io.truncate()
        client.transport.io.write(rest)
        return client

    def received(self, client: Client) -> bytes:
        """What came since the last look, without its chunks."""
        self.settle()
        return unchunked(client.received())[0]

    def settle(self) -> None:
        for _ in range(50):
            self.served.clock.advance(0)

    def refused(self, path: str, status: int, code: str, *headers: str, method: str = "GET") -> dict[str, Any]:
        head, _, body = self.ask(path, *headers, method=method).received().partition(b"\r\n\r\n")
        self.assertIn(b"HTTP/1.1 %d " % status, head, body)
        self.assertIn(b"Content-Type: application/problem+json", head)
        problem: dict[str, Any] = json.loads(body)
        self.assertEqual(code, problem["code"])
        return problem
