"""Hedged requests. A *hedge* is a duplicate of a late request, sent while the original is still pending.

The first successful response is used. Close to the deadline, there is no time to find out whether the original request is slow or
lost, and a wrong guess can make a lease expire. So two kinds of requests are hedged: background lease renewals, and the read that
checks the lock key between renewals.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from hraft.client.drivers.interface import Latch, NoResponse, NoThread
from hraft.client.errors import ClientError
from hraft.client.routing.scope import Scope
from hraft.client.wire.messages import Response, problem_document


class HedgeWon(NoResponse):
    """Raised when a request has failed with `error`, but a duplicate of it (its hedge) has succeeded.

    `response` is the response to the duplicate, possibly from another node. `sent_at` is when the duplicate was sent.
    """

    def __init__(self, error: NoResponse, response: Response, sent_at: float) -> None:
        super().__init__(str(error))
        self.error = error
        self.response = response
        self.sent_at = sent_at


class Hedge:
    """A duplicate of a request, which can be sent if the original is late. Each attempt has at most one."""

    def __init__(self, scope: Scope, send: Callable[[str], Awaitable[Response]]) -> None:
        """`send(url)` must send the duplicate request to the node at `url`."""
        self._scope = scope
        self._send = send
        self._ended: Latch | None = None
        self._sent_at = 0.0
        self.has_failed = False
        #: The response to the duplicate request, if it is a success or `key_not_found`. Other errors are not stored, because the
        #: original request may still succeed.
        self.response: Response | None = None

    @property
    def has_started(self) -> bool:
        """Whether the duplicate request has been sent."""
        return self._ended is not None

    def start(self, url: str) -> None:
        """Send the duplicate request to `url` in the background."""
        driver = self._scope.driver
        ended, self._sent_at = driver.latch(), driver.seconds()
        with suppress(NoThread):
            driver.start(partial(self._run, url, ended))
            self._ended = ended

    async def take_over(self, error: NoResponse, deadline: float) -> None:
        """Wait for the duplicate request after the original has failed with `error`. Raise `HedgeWon` if it succeeds.

        Return without an exception if no duplicate was sent, if it fails, at `deadline`, or when the scope ends. Waiting is
        better than retrying, because the duplicate has a head start.
        """
        if self._ended is not None:
            await self._scope.pause(deadline - self._scope.driver.seconds(), self._ended)
        if self.response is not None:
            raise HedgeWon(error, self.response, self._sent_at)

    async def _run(self, url: str, ended: Latch) -> None:
        with suppress(ClientError):
            response = await self._send(url)
            if response.status == 200 or problem_document(response).get("code") == "key_not_found":
                self.response = response
        self.has_failed = self.response is None
        ended.set()
