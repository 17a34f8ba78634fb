"""Sends the steps of a restore to a running cluster (see `hraft.kv.restore`). The client retries each of them."""

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from hraft.client.errors import BadResponse
from hraft.client.routing.caller import Caller
from hraft.client.wire.encoding import query_of
from hraft.client.wire.messages import Request, check_success
from hraft.kv.commands import BeginRestore, FinishRestore, RestoreStep, UploadBackup, encode_command
from hraft.node_status import RestoreConditions, RestoreProgress

#: A node needs 10 to 30 ms to apply a part of this size.
PART_BYTES: Final = 128 * 1024
_PATH: Final = "/v1/restore"


async def read_conditions(caller: Caller) -> RestoreConditions:
    """Return the time of a node, and the room that the members have."""
    return await _call(caller, Request("GET", _PATH), RestoreConditions)


def parts_of(lines: Iterable[bytes], part_bytes: int = PART_BYTES) -> Iterator[bytes]:
    """Join lines, and cut the result into parts of equal size. A line can be larger than a request may be."""
    buffer = bytearray()
    for line in lines:
        buffer += line
        buffer += b"\n"
        while len(buffer) >= part_bytes:
            yield bytes(buffer[:part_bytes])
            del buffer[:part_bytes]
    if buffer:
        yield bytes(buffer)


class RestoreSteps:
    """The steps of one restore. Nodes of any cluster other than `cluster_id` refuse them. Only `finish` can change a key."""

    def __init__(self, caller: Caller, cluster_id: str, first_step: BeginRestore) -> None:
        self._caller = caller
        self._query = query_of([("into", cluster_id)])
        self._first_step = first_step
        self._sent_bytes = 0

    async def begin(self) -> None:
        await self._send(self._first_step)

    async def upload(self, part: bytes) -> None:
        await self._send(UploadBackup(self._first_step.lease, self._sent_bytes, part))
        self._sent_bytes += len(part)

    async def finish(self) -> None:
        """Replace the cluster's data with the upload."""
        step = FinishRestore(self._first_step.lease, self._sent_bytes)
        while not (await self._send(step)).is_finished:
            pass

    async def _send(self, step: RestoreStep) -> RestoreProgress:
        request = Request("POST", _PATH, self._query, body=encode_command(step), is_write=True)
        return await _call(self._caller, request, RestoreProgress)


async def _call[T](caller: Caller, request: Request, kind: type[T]) -> T:
    response = check_success(await caller.call(request))
    try:
        return msgspec.json.decode(response.body, type=kind)
    except msgspec.DecodeError as error:
        raise BadResponse(f"the response to {request.method} {_PATH} is not that of a node ({error})") from error
