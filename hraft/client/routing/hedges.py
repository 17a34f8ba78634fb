"""A *hedge* is a copy of a late renewal, sent while the first attempt stays open. The first success counts.

Near the end of a lease, there is no time to find out whether the attempt is slow or lost, and a wrong guess loses the lease.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from hraft.client.drivers.interface import Driver, NoThread
from hraft.client.errors import ClientError
from hraft.client.wire.messages import Response


class Hedge:
    """The one copy that an attempt may have."""

    def __init__(self, driver: Driver, send: Callable[[str], Awaitable[Response]]) -> None:
        """`send` gets the address of a node."""
        self._driver = driver
        self._send = send
        self.has_started = self.has_failed = False
        #: Only a success: after an error, the first attempt may still have one.
        self.response: Response | None = None

    def start(self, url: str) -> None:
        """Send the copy in the background."""
        with suppress(NoThread):
            self._driver.start(partial(self._run, url))
            self.has_started = True

    async def _run(self, url: str) -> None:
        with suppress(ClientError):
            if (response := await self._send(url)).status == 200:
                self.response = response
        self.has_failed = self.response is None
