"""The slow tests that belong to tests/client/test_closing.py."""

import asyncio
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from aiohttp.resolver import DefaultResolver

from hraft import AsyncioClient, Closed
from tests.client.closing_cases import HALF_A_RESPONSE

#: More turns of the event loop than a request needs to reach its last wait.
TURNS_COUNT = 20


async def resolve_slowly(resolver, host, port, family):
    for _ in range(3):
        await asyncio.sleep(0)
    return [{"hostname": host, "host": "127.0.0.1", "port": port, "family": socket.AF_INET, "proto": 0, "flags": 0}]


async def serve_half(reader, writer):
    with suppress(OSError, asyncio.IncompleteReadError):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(HALF_A_RESPONSE)
        await reader.read()
    writer.close()


# Python 3.10 cannot tell a cancelled look-up from a cancelled task.
@pytest.mark.parametrize("host", ["127.0.0.1", "node.invalid"][: 2 if sys.version_info >= (3, 11) else 1])
@pytest.mark.parametrize("calls_count", [1, 8])
@pytest.mark.parametrize("call", [lambda client: client.get("a"), lambda client: client.put("a", "1")], ids=["get", "put"])
def test_asyncio_calls_end_in_any_turn_of_the_event_loop(host, calls_count, call, monkeypatch):
    async def close_in_each_turn():
        async with await asyncio.start_server(serve_half, "127.0.0.1", 0) as server:
            url = f"http://{host}:{server.sockets[0].getsockname()[1]}"
            for turns_count in range(TURNS_COUNT):
                client = AsyncioClient([url, f"{url}/other"], timeout_seconds=3600, deadline_seconds=7200)
                calls = asyncio.gather(*(call(client) for _ in range(calls_count)), return_exceptions=True)
                for _ in range(turns_count):
                    await asyncio.sleep(0)
                await client.close()
                for _ in range(TURNS_COUNT):
                    await asyncio.sleep(0)
                assert calls.done(), turns_count
                assert {type(error) for error in calls.result()} == {Closed}, turns_count
                assert not client._caller.driver._sessions, turns_count

    monkeypatch.setattr(DefaultResolver, "resolve", resolve_slowly)
    with ThreadPoolExecutor(1) as thread:  # This one may have the event loop of Twisted's asyncio reactor.
        thread.submit(asyncio.run, close_in_each_turn()).result()
