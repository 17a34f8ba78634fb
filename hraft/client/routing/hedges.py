"""A *hedge* is a copy of a late request, sent while the first attempt stays open. The first success counts.

Near the deadline of the attempt, there is no time to find out whether it is slow or lost, and a wrong guess can lose a lease.
So renewals in the background have hedges, and so has the read that checks the key of a lock between them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from hraft.client.drivers.interface import Latch, NoResponse, NoThread
from hraft.client.errors import ClientError
from hraft.client.routing.scope import Scope
from hraft.client.wire.messages import Response, problem_document


class Overtaken(NoResponse):
    """An attempt has failed with `error`, but its hedge has the `response`, perhaps from another node."""

    def __init__(self, error: NoResponse, response: Response, sent_at: float) -> None:
        super().__init__(str(error))
        self.error = error
        self.response = response
        self.sent_at = sent_at


class Hedge:
    """The one copy that an attempt may have."""

    def __init__(self, scope: Scope, send: Callable[[str], Awaitable[Response]]) -> None:
        """`send` gets the address of a node."""
        self._scope = scope
        self._send = send
        self._ended: Latch | None = None
        self._sent_at = 0.0
        self.has_failed = False
        #: Only a success, or a read that has found no key: after an error, the first attempt may still have one.
        self.response: Response | None = None

    @property
    def has_started(self) -> bool:
        """Whether the copy was sent."""
        return self._ended is not None

    def start(self, url: str) -> None:
        """Send the copy in the background."""
        driver = self._scope.driver
        ended, self._sent_at = driver.latch(), driver.seconds()
        with suppress(NoThread):
            driver.start(partial(self._run, url, ended))
            self._ended = ended

    async def take_over(self, error: NoResponse, deadline: float) -> None:
        """Raise Overtaken if the copy succeeds in time. It is worth the wait, because it is ahead of any retry."""
        if self._ended is not None:
            await self._scope.pause(deadline - self._scope.driver.seconds(), self._ended)
        if self.response is not None:
            raise Overtaken(error, self.response, self._sent_at)

    async def _run(self, url: str, ended: Latch) -> None:
        with suppress(ClientError):
            response = await self._send(url)
            if response.status == 200 or problem_document(response).get("code") == "key_not_found":
                self.response = response
        self.has_failed = self.response is None
        ended.set()
