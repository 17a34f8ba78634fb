"""The slow tests that belong to tests/client/drivers/test_asyncio.py."""

from __future__ import annotations

import asyncio
import gc
import socket
import weakref

import pytest
from aiohttp.resolver import DefaultResolver

from hraft import AsyncioClient, Unavailable
from hraft.client.drivers import asyncio as asyncio_driver
from hraft.client.drivers.interface import ResponseLost
from hraft.client.drivers.tls import TlsFiles
from tests.client.drivers.asyncio_cases import run


def test_a_write_that_waits_for_dns_was_not_sent(monkeypatch):
    """So it raises Unavailable, and not OutcomeUnknown."""

    async def never(*arguments, **options):
        await asyncio.Event().wait()

    async def write():
        async with AsyncioClient("http://node.invalid:1", deadline_seconds=5, idempotent=False) as client:
            await client.put("a", "1")

    monkeypatch.setattr(DefaultResolver, "resolve", never)
    monkeypatch.setattr(asyncio_driver, "CONNECT_TIMEOUT_SECONDS", 0.01)
    monkeypatch.setattr("hraft.client.routing.scope.pause_seconds", lambda *arguments: 5.0)
    with pytest.raises(Unavailable, match="timeout while connecting"):
        run(write())


def test_a_response_that_is_closed_during_a_read_is_freed():
    """So a program can close any number of watches. aiohttp raises the same exception object in all these reads."""

    async def close_while_reading():
        loop, driver = asyncio.get_running_loop(), asyncio_driver.AsyncioDriver(TlsFiles(None, None, None))
        with socket.create_server(("127.0.0.1", 0)) as server:
            server.setblocking(False)
            sending = asyncio.ensure_future(driver.send("GET", f"http://127.0.0.1:{server.getsockname()[1]}/", {}, None, 60))
            with (await loop.sock_accept(server))[0] as accepted:
                await loop.sock_recv(accepted, 1000)
                accepted.send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
                response = await sending
                loop.call_soon(response.close)
                with pytest.raises(ResponseLost):
                    await response.read(60)
        await driver.close()
        return weakref.ref(response)

    response = run(close_while_reading())
    gc.collect()
    assert response() is None
