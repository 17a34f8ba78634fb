"""The base of tests that use a whole HTTP site."""

import json
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.web_doubles import Client, SiteHarness


class SiteTestCase(SynchronousTestCase):
    """A site over a node that answers at once."""

    def setUp(self) -> None:
        self.served = SiteHarness(connections_count=3)
        self.node = self.served.node
        self.clock = self.served.clock
        self.client = self.served.connect()

    def tearDown(self) -> None:
        for client in self.served.clients:
            if not client.is_closed:
                client.hang_up()
        self.assertEqual([], self.clock.getDelayedCalls())

    def answer(self, client: Client | None = None) -> tuple[int, dict[str, str], bytes]:
        head, _, body = (client or self.client).received().partition(b"\r\n\r\n")
        first, *lines = head.decode().split("\r\n")
        return int(first.split(" ")[1]), dict(line.split(": ", 1) for line in lines), body

    def refused(self, status: int, code: str, client: Client | None = None) -> dict[str, Any]:
        """The answer is this problem and nothing else, and ends the connection."""
        found, headers, body = self.answer(client)
        self.assertEqual(status, found)
        self.assertEqual("application/problem+json", headers["Content-Type"])
        self.assertEqual(("close", "no-store", True), (headers["Connection"], headers["Cache-Control"], "Date" in headers))
        self.assertEqual(str(len(body)), headers["Content-Length"])
        problem: dict[str, Any] = json.loads(body)
        self.assertEqual([code, status], [problem["code"], problem["status"]])
        return problem
