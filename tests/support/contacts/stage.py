"""What a story has around it: a host, another client as a witness, and a view of the process."""

import gc
import http.client
import json
import os
import ssl
import stat
import sys
import threading
import time
from contextlib import closing, suppress
from pathlib import Path
from urllib.parse import urlsplit

#: No case has a higher descriptor.
DESCRIPTORS_COUNT = 128
#: Threads of the event loop and of the reactor, which resolve names.
HOST_THREADS = ("asyncio_", "PoolThread-")


def note(line: str) -> None:
    """Write to the log of the case, which stays open when a story closes all descriptors."""
    os.write(2, f"{line}\n".encode())


def descriptors() -> dict[int, os.stat_result]:
    found = {}
    for number in range(3, DESCRIPTORS_COUNT):
        with suppress(OSError):
            found[number] = os.fstat(number)
    return found


def sockets_count() -> int:
    return sum(stat.S_ISSOCK(status.st_mode) for status in descriptors().values())


def threads_count() -> int:
    return sum(not thread.name.startswith(HOST_THREADS) for thread in threading.enumerate())


class IndependentClient:
    """Another client, which shares no code with the one that is judged, and keeps no connection."""

    def __init__(self) -> None:
        self._url = urlsplit(os.environ["HRAFT_ENDPOINTS"])
        self._context = None
        if self._url.scheme == "https":
            self._context = ssl.create_default_context(cafile=os.environ["HRAFT_CACERT"])

    def ask(self, method: str, path: str, body: str | None = None):
        """Return the JSON of the response, or None if the key or lease does not exist."""
        if self._context is None:
            connection = http.client.HTTPConnection(self._url.netloc)
        else:
            connection = http.client.HTTPSConnection(self._url.netloc, context=self._context)
        with closing(connection):
            connection.request(method, path, body)
            response = connection.getresponse()
            content = response.read()
        if response.status == 404:
            return None
        assert response.status < 300, f"the witness got {response.status} {content!r}"
        return json.loads(content)

    def put(self, key: str, value: object) -> int:
        """Set a key, and return the revision."""
        return self.ask("PUT", f"/v1/kv/{key}", str(value))["revision"]

    def leased(self, prefix: str) -> list[dict]:
        """Return the records with a prefix that have a lease."""
        return [record for record in self.ask("GET", f"/v1/kv?prefix={prefix}")["kvs"] if record.get("lease")]


class Stage:
    """One case in its process. All its keys begin with `name`."""

    def __init__(self, host, name: str, folder: Path, patience_seconds: float) -> None:
        self.host = host
        self.name = name
        self.folder = folder
        self.witness = IndependentClient()
        self.client = None
        #: False after a fork or after closing all descriptors, when the client may have to leave some of them open.
        self.counts_descriptors = True
        self._patience_seconds = patience_seconds

    async def until(self, condition, what: str, pause=None) -> None:
        """Wait for a condition, and collect garbage meanwhile. `pause` replaces that of the host."""
        note(f"step: {what}")
        deadline = time.monotonic() + self._patience_seconds
        pause_seconds = 0.01
        while not condition():
            assert time.monotonic() < deadline, f"not in time: {what}"
            await (pause or self.host.pause)(pause_seconds)
            pause_seconds = min(2 * pause_seconds, 0.3)
            gc.collect()

    def count_resources(self) -> None:
        self._descriptors = set(descriptors())
        self._threads_count = threads_count()

    async def check_resources(self, pause=None) -> None:
        await self.until(lambda: threads_count() <= self._threads_count, "the threads of the closed client end", pause)
        if self.counts_descriptors:
            await self.until(lambda: set(descriptors()) <= self._descriptors, "the closed client has no descriptors", pause)

    def fork(self) -> int:
        """Return the id of the child, or 0 in the child, which must end with `sys.exit`."""
        child = os.fork()
        if not child:
            self.counts_descriptors = False
        return child

    async def wait_for(self, child: int) -> None:
        """Wait without blocking an event loop. The child has its own deadlines."""
        while not (ended := os.waitpid(child, os.WNOHANG))[0]:
            await self.host.pause(0.1)
        assert 0 == ended[1], f"the child has ended with the status {os.waitstatus_to_exitcode(ended[1])}"

    async def in_child(self, function) -> None:
        """Run a coroutine function in a child, which then closes the blocking client and ends as a program does."""
        if child := self.fork():
            await self.wait_for(child)
            return
        await function()
        self.client.close()
        await self.check_resources()
        note("step: the child ends")
        sys.exit()
