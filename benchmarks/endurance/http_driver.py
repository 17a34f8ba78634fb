"""A plain HTTP/1.1 connection that is kept alive. Concurrent calls are pipelined."""

import asyncio
import json
from collections import deque
from collections.abc import AsyncGenerator
from contextlib import closing
from typing import Any

import aiohttp

from benchmarks.endurance.driver import TTL_SECONDS, Driver, Failed, LeaseGone, Record, cancel_after

#: More than the longest line of a watch.
_LINE_BYTES = 4 * 1024 * 1024


class _Connection:
    """Sends each request at once, and hands out the responses in the same order. It has no timeouts."""

    def __init__(self, port: int) -> None:
        self._requests: asyncio.Queue[bytes] = asyncio.Queue()
        self._waiting: deque[asyncio.Future[tuple[int, bytes]]] = deque()
        self._task = asyncio.ensure_future(self._run(port))

    @property
    def is_closed(self) -> bool:
        return self._task.done()

    def close(self) -> None:
        self._task.cancel()

    async def ask(self, method: str, path: str, body: bytes, headers: str = "") -> tuple[int, bytes]:
        head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {len(body)}\r\n\r\n"
        response = asyncio.get_running_loop().create_future()
        self._requests.put_nowait(head.encode() + body)
        self._waiting.append(response)
        result: tuple[int, bytes] = await response
        return result

    async def _run(self, port: int) -> None:
        try:
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            sending = asyncio.ensure_future(self._send(writer))
            try:
                await self._receive(reader)
            finally:
                sending.cancel()
                writer.transport.abort()
        except (OSError, asyncio.IncompleteReadError) as error:
            for response in self._waiting:
                if not response.done():
                    response.set_exception(Failed("connection lost", error))

    async def _send(self, writer: asyncio.StreamWriter) -> None:
        while True:
            writer.write(await self._requests.get())

    async def _receive(self, reader: asyncio.StreamReader) -> None:
        while True:
            first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").lower().strip().split("\r\n")
            headers = dict(line.split(": ", 1) for line in lines)
            body = await reader.readexactly(int(headers["content-length"]))
            # A node that closes an idle connection can send a response without a request.
            if self._waiting and not (response := self._waiting.popleft()).done():
                response.set_result((int(first.split()[1]), body))


class HttpDriver(Driver):
    """Uses one connection to one node. A watch and a cancelled call need their own in HTTP/1.1."""

    name = "http"

    def __init__(self, port: int) -> None:
        self._port = port
        self._connection = _Connection(port)

    async def _ask(self, method: str, path: str, body: bytes = b"", headers: str = "", none_if: str = "") -> Any:
        """Return the JSON of the response, or None for the error code `none_if`."""
        if self._connection.is_closed:
            self._connection = _Connection(self._port)
        status, text = await self._connection.ask(method, path, body, headers)
        document = json.loads(text)
        if status < 300:
            return document
        if document["code"] == none_if:
            return None
        raise LeaseGone if document["code"] == "lease_not_found" else Failed(document["code"], document["detail"])

    async def put(self, key: str, value: bytes, lease: int | None = None) -> int:
        return int((await self._ask("PUT", f"/v1/kv/{key}" + (f"?lease={lease}" if lease else ""), value))["revision"])

    async def put_and_cancel(self, key: str, value: bytes, after_seconds: float) -> None:
        with closing(_Connection(self._port)) as connection:
            await cancel_after(connection.ask("PUT", f"/v1/kv/{key}", value), after_seconds)

    async def create(self, key: str, lease: int) -> int | None:
        done = await self._ask("PUT", f"/v1/kv/{key}?lease={lease}", headers="If-None-Match: *\r\n", none_if="condition_failed")
        return None if done is None else int(done["revision"])

    async def get(self, key: str) -> Record | None:
        found = await self._ask("GET", f"/v1/kv/{key}", none_if="key_not_found")
        return None if found is None else record_of(found)

    async def watch(self, prefix: str, since: int) -> AsyncGenerator[Record]:
        url = f"http://127.0.0.1:{self._port}/v1/watch?prefix={prefix}&since={since}"
        try:
            async with (
                aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(), read_bufsize=_LINE_BYTES) as session,
                session.get(url, headers={"Accept": "application/x-ndjson"}) as response,
            ):
                async for line in response.content:
                    message = json.loads(line)
                    if "code" in message:
                        raise Failed(message["code"], message.get("detail"))
                    for event in message.get("events", ()):
                        yield record_of(event)
        except aiohttp.ClientError as error:
            raise Failed("connection lost", error) from error
        raise Failed("the watch has ended")

    async def grant(self) -> int:
        return int((await self._ask("POST", "/v1/leases", b'{"ttl":%d}' % TTL_SECONDS))["id"])

    async def increment(self, key: str) -> int:
        return int((await self._ask("POST", f"/v1/increment/{key}"))["value"])

    async def renew(self, lease: int) -> None:
        await self._ask("POST", f"/v1/leases/{lease}/keepalive")

    async def revoke(self, lease: int) -> None:
        await self._ask("DELETE", f"/v1/leases/{lease}")

    async def close(self) -> None:
        self._connection.close()


def record_of(document: dict[str, Any]) -> Record:
    """Convert a record of the HTTP API, whose value is plain text."""
    return Record(document["key"], document["value"].encode(), document["mod_revision"], document["version"])
