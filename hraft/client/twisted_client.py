"""`TwistedClient`: the client for Twisted programs."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from treq.client import HTTPClient
from twisted.web.iweb import IAgent

from hraft.client import isolation
from hraft.client.client import Client, ClientOptions
from hraft.client.drivers.twisted import TwistedDriver, pooled_http_client
from hraft.old_names import old_arguments

if TYPE_CHECKING:
    from typing_extensions import Unpack


class _LaterReactor:
    """The global reactor, imported at its first use. The import installs the default one, and Scrapy, for one, wants another."""

    def __getattr__(self, name: str) -> Any:
        from twisted.internet import reactor

        return getattr(reactor, name)


class TwistedClient(Client):
    """A client for Twisted. Await its methods, or start them at once with `Deferred.fromCoroutine`.

        async with TwistedClient("http://10.0.0.1:11000,10.0.0.2:11000") as client:
            await client.put("greeting", "hello")

    The arguments are those of `AsyncioClient`. With `http_client`, requests go through your own treq.client.HTTPClient, or
    through treq.testing.StubTreq in tests.

    Set `retryAutomatically = False` on the connection pool of your own agent, or Twisted can send a `DELETE` twice. Such a client
    sends no batches, and cannot close stale connections after a timeout.
    """

    @old_arguments(agent="http_client", clock="reactor")
    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        reactor: Any = None,
        *,
        http_client: HTTPClient | None = None,
        cacert: str | None = None,
        cert: str | None = None,
        key: str | None = None,
        **options: Unpack[ClientOptions],
    ) -> None:
        if reactor is None:
            reactor = sys.modules.get("twisted.internet.reactor") or _LaterReactor()
        pool = None
        if http_client is None:
            http_client, pool = pooled_http_client(reactor, isolation.tls_files(endpoints, cacert, cert, key))
        elif IAgent.providedBy(http_client):
            http_client = HTTPClient(http_client)
        driver = TwistedDriver(reactor, http_client, pool)
        super().__init__(driver, endpoints, **options)
        if pool is None:  # A stub in a test knows no batches, and its clock may never advance.
            driver.may_have_stub = True
            self._caller.batches.alone_count = float("inf")
