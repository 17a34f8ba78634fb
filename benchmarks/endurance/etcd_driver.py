"""aetcd, an unmodified client of etcd: one gRPC connection to one node, without timeouts."""

import asyncio
from collections.abc import AsyncGenerator, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import aetcd
from aetcd import rpc

from benchmarks.endurance.driver import TTL_SECONDS, Driver, Failed, LeaseGone, Record

#: Revisions of etcd's API are higher by this much (docs/integrate/etcd.md). Drivers return those of hraft's own API.
_OFFSET = 1
_OPTIONS = {
    "grpc.enable_http_proxy": 0,
    "grpc.max_reconnect_backoff_ms": 1000,
    # Otherwise all clients of this process would share one connection.
    "grpc.use_local_subchannel_pool": 1,
}


@contextmanager
def grpc_errors() -> Iterator[None]:
    """Raise the errors of aetcd and gRPC as those of a driver."""
    try:
        yield
    except (aetcd.ClientError, rpc.AioRpcError) as error:
        cause = error.__cause__ if isinstance(error, aetcd.ClientError) else error
        if not isinstance(cause, rpc.AioRpcError):
            raise
        detail = cause.details() or ""
        if "requested lease not found" in detail:
            raise LeaseGone from error
        raise (Failed(detail) if detail.startswith("etcdserver:") else Failed(cause.code().name, detail)) from error


class EtcdDriver(Driver):
    """See `Driver`."""

    name = "aetcd"

    def __init__(self, port: int) -> None:
        self.client: Any = aetcd.Client("127.0.0.1", port, options=_OPTIONS)

    async def put(self, key: str, value: bytes, lease: int | None = None) -> int:
        with grpc_errors():
            return int((await self.client.put(key.encode(), value, lease=lease)).header.revision) - _OFFSET

    async def create(self, key: str, lease: int) -> int | None:
        name, steps = key.encode(), self.client.transactions
        with grpc_errors():
            is_new, results = await self.client.transaction([steps.create(name) == 0], [steps.put(name, b"", lease=lease)], [])
        return int(results[0].response_put.header.revision) - _OFFSET if is_new else None

    async def get(self, key: str) -> Record | None:
        with grpc_errors():
            found = await self.client.get(key.encode())
        return None if found is None else _record(found)

    async def open_watches(self, requests: list[Any]) -> Any:
        """Return a new stream with these WatchCreateRequests.

        `Client.watch` of aetcd can mix up the watches that are created while its stream fails, so this uses its stub.
        """
        await self.client.connect()
        return rpc.WatchStub(self.client.channel).Watch([rpc.WatchRequest(create_request=request) for request in requests])

    async def watch(self, prefix: str, since: int) -> AsyncGenerator[Record]:
        start, end = prefix.encode(), aetcd.utils.prefix_range_end(prefix.encode())
        request = rpc.WatchCreateRequest(key=start, range_end=end, start_revision=since + 1 + _OFFSET)
        stream = await self.open_watches([request])
        try:
            with grpc_errors():
                async for response in stream:
                    if response.canceled:
                        raise Failed("the watch was cancelled", response.cancel_reason or "compacted")
                    for event in response.events:
                        yield _record(event.kv)
            raise Failed("the watch has ended")
        finally:
            stream.cancel()

    async def grant(self) -> int:
        with grpc_errors():
            return int((await self.client.lease(TTL_SECONDS)).id)

    async def renew(self, lease: int) -> None:
        # `Client.refresh_lease` of aetcd abandons its stream, whose tasks can then stay in memory.
        await self.client.connect()
        stream = rpc.LeaseStub(self.client.channel).LeaseKeepAlive()
        try:
            with grpc_errors():
                with suppress(asyncio.InvalidStateError):  # The stream has ended, and reading it tells why.
                    await stream.write(rpc.LeaseKeepAliveRequest(ID=lease))
                response = await stream.read()
        finally:
            stream.cancel()
        if not response:
            raise Failed("no response to a renewal")
        if response.TTL <= 0:
            raise LeaseGone

    async def revoke(self, lease: int) -> None:
        with grpc_errors():
            await self.client.revoke_lease(lease)

    async def close(self) -> None:
        await self.client.close()


def _record(pair: Any) -> Record:
    return Record(pair.key.decode(), pair.value, pair.mod_revision - _OFFSET, pair.version)
