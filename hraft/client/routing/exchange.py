"""One HTTP exchange: sends a request with the client's credentials to one node, and reads the response."""

from msgspec.structs import replace

from hraft.client.credentials import Credentials
from hraft.client.drivers.interface import HttpRequest, NoResponse, NotSent
from hraft.client.errors import BadResponse
from hraft.client.routing.hedges import Hedge
from hraft.client.routing.key_paths import KeyPaths
from hraft.client.routing.outcomes import is_html_page
from hraft.client.routing.overload import OverloadRules
from hraft.client.routing.probes import ANONYMOUS, Probes, Wait
from hraft.client.routing.scope import Scope
from hraft.client.routing.timeouts import Timeouts
from hraft.client.wire.messages import Request, Response, problem_document
from hraft.limits import CLIENT_TIMEOUT_SECONDS

#: The maximum size of a response. It leaves ample room for a 4 MiB page of keys in which every byte is escaped.
CLIENT_ANSWER_BYTES = 64 * 1024 * 1024
#: The error codes with which a node rejects a request because it cannot verify credentials now. The request was not executed.
_UNCHECKED_LOGINS = ("logins_busy", "too_many_logins")


class Exchanger:
    """Sends single requests, and owns the client's credentials."""

    def __init__(self, timeouts: Timeouts, credentials: Credentials | None, probes: Probes, overload: OverloadRules) -> None:
        self.timeouts = timeouts
        self.credentials = credentials
        self._probes = probes
        self._overload = overload
        self._driver = probes.scope.driver
        self.key_paths = KeyPaths(self.exchange)
        #: The node that received the last request.
        self.last_url = ""

    async def exchange(
        self, url: str, request: Request, silence_seconds: float, timeout_seconds: float, scope: Scope
    ) -> Response:
        """Send a request to one node, without failover, and return the response.

        If the node rejects the credentials and the credentials file has changed, the request is resent once with the new
        credentials.

        The request times out if nothing arrives for `silence_seconds` while other nodes are responsive, and at the latest after
        `timeout_seconds` in total.

        Raises NotSent, ResponseLost or BadResponse. Raises `HedgeWon` if the request failed, but a duplicate that was sent in
        parallel (a hedge, see `hedges.py`) succeeded.
        """
        deadline, credentials = self._driver.seconds() + timeout_seconds, self.credentials
        send = self._send_with_hedge if scope.is_background and (request.is_renewal or request.is_hedged) else self.send
        response = await send(url, request, credentials, min(silence_seconds, timeout_seconds), deadline, scope)
        if response.status > 400 and self.credentials is not None and _refuses_login(response):
            # Reload the credentials from their file. A concurrent call may already have updated `self.credentials`, so compare
            # the reloaded credentials with the ones that this request was sent with.
            renewed = self.credentials = self.credentials._read_again()
            remaining_seconds = deadline - self._driver.seconds()
            if renewed != credentials:
                if remaining_seconds <= 0:
                    raise NotSent("no time was left to send the new credentials")
                return await self.send(url, request, renewed, min(silence_seconds, remaining_seconds), deadline, scope)
        return response

    async def _send_with_hedge(
        self, url: str, request: Request, credentials: Credentials | None, silence_seconds: float, deadline: float, scope: Scope
    ) -> Response:
        async def send_copy(url: str) -> Response:
            # The duplicate request gets a timeout of its own, and may outlive the original attempt. Cancelling the duplicate
            # would close its connection.
            seconds = CLIENT_TIMEOUT_SECONDS
            # A read may have a key in its URL path. Send it through `key_paths`, which prevents a proxy at `url` from changing
            # the key by normalizing the path.
            if request.is_hedged:
                return await self.key_paths.send(url, replace(request, is_hedged=False), seconds, seconds, scope)
            return await self.send(url, request, credentials, seconds, self._driver.seconds() + seconds, scope)

        hedge = Hedge(scope, send_copy)
        try:
            response = await self.send(url, request, credentials, silence_seconds, deadline, scope, hedge)
        except NoResponse as error:
            await hedge.take_over(error, deadline)
            raise
        if response.status >= 500 or response.status == 429:
            await hedge.take_over(NoResponse(f"status {response.status}"), deadline)
        return response

    async def send(
        self,
        url: str,
        request: Request,
        credentials: Credentials | None,
        silence_seconds: float,
        deadline: float,
        scope: Scope,
        hedge: Hedge | None = None,
    ) -> Response:
        """Send a request exactly once, with these credentials."""
        if scope.reason is not None:
            raise NotSent(str(scope.reason))
        self.last_url = url
        target = f"{url}{request.path}{'?' if request.query else ''}{request.query}"
        headers = {**ANONYMOUS}
        if credentials is not None:
            headers["Authorization"] = credentials.authorization
        headers.update(request.headers)
        if request.cluster is not None:
            headers["X-Hraft-Cluster"] = request.cluster
        now = self._driver.seconds()
        until = deadline if scope.is_background else self.timeouts.abandon_time(now, deadline)
        wait = Wait(self._probes, url, now, silence_seconds, until, request, scope.is_background, hedge)
        # The driver calls `patience` when the response is late, to ask how much longer to wait. Without a `patience` callback,
        # the driver may limit the connection handshake with a short timeout of its own.
        patience = wait.more_seconds if now + silence_seconds < until or scope.is_background else None
        if scope.is_background and request.is_streamed:
            silence_seconds = self._overload.watch_seconds(url, now, deadline) or silence_seconds
        stream = await self._driver.send(
            HttpRequest(request.method, target, headers, request.body, silence_seconds, scope, patience, request.is_renewal)
        )
        # A node that was slow to send the headers will be slow to send the body, so allow as much time for each piece of the
        # body.
        silence_seconds = max(silence_seconds, wait.responded())
        if request.is_streamed and stream.status == 200 and not is_html_page(stream.headers):
            return Response(url, stream.status, stream.headers, stream=stream)
        pieces, size_bytes = [], 0
        try:
            scope.add(stream.close)
            while piece := await stream.read(max(0.001, min(silence_seconds, deadline - self._driver.seconds()))):
                pieces.append(piece)
                size_bytes += len(piece)
                if size_bytes > CLIENT_ANSWER_BYTES:
                    raise BadResponse(f"the response is larger than {CLIENT_ANSWER_BYTES} bytes")
        finally:
            scope.discard(stream.close)
            stream.close()
        return Response(url, stream.status, stream.headers, b"".join(pieces))


def _refuses_login(response: Response) -> bool:
    is_unchecked = response.status in (429, 503) and problem_document(response).get("code") in _UNCHECKED_LOGINS
    return response.status == 401 or is_unchecked
