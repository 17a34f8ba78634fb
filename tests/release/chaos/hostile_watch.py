"""Measure the memory of nodes, and record the traffic to one of them."""

import asyncio
import contextlib
import resource
import threading
from collections.abc import Sequence

from tests.release.chaos.hostile_clients import HOST
from tests.support.ports import free_ports
from tests.support.processes import Node

_RECORDED_BYTES = 256 * 1024
_LOOK_SECONDS = 0.2


def resident_bytes(node: Node) -> int:
    """Return the memory of a process; 0 if it is unknown."""
    assert node.process is not None
    try:
        with open(f"/proc/{node.process.pid}/statm") as file:
            return int(file.read().split()[1]) * resource.getpagesize()
    except OSError:
        return 0


class Memory:
    """Measures the maximum memory usage of the nodes continuously."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self._nodes = nodes
        self.before = {node.name: resident_bytes(node) for node in nodes}
        self.most = dict(self.before)
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._look, daemon=True)
        self._thread.start()

    def _look(self) -> None:
        while not self._is_over.wait(_LOOK_SECONDS):
            for node in self._nodes:
                self.most[node.name] = max(self.most[node.name], resident_bytes(node))

    def growth(self) -> int:
        """Stop, and return the largest growth of a node in bytes."""
        self._is_over.set()
        self._thread.join()
        return max(self.most[name] - self.before[name] for name in self.before)


class Recorder:
    """A proxy for the Raft port of a node that records the messages of its peers."""

    def __init__(self) -> None:
        self.port, self._node_port = free_ports(1)[0], 0
        self.received: list[bytearray] = []
        self._loop = asyncio.new_event_loop()
        self._tasks: set[asyncio.Task[None]] = set()
        self._loop.run_until_complete(asyncio.start_server(self._accepted, HOST, self.port))
        self._thread = threading.Thread(target=self._loop.run_forever, name="recorder", daemon=True)
        self._thread.start()

    def record(self, node: Node) -> None:
        """Set the address of the node."""
        self._node_port = node.raft_port

    async def _accepted(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # The server of asyncio would log a traceback for a cancelled task.
        with contextlib.suppress(OSError, asyncio.CancelledError):
            far_reader, far = await asyncio.open_connection(HOST, self._node_port)
            said = bytearray()
            self.received.append(said)
            await asyncio.gather(self._pass_on(reader, far, said), self._pass_on(far_reader, writer, None))

    async def _pass_on(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, said: bytearray | None) -> None:
        try:
            while data := await reader.read(65536):
                if said is not None and len(said) < _RECORDED_BYTES:
                    said += data
                writer.write(data)
                await writer.drain()
        except OSError:
            pass
        finally:
            writer.transport.abort()

    def close(self) -> None:
        """Close all connections."""
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(10)
        for task in asyncio.all_tasks(self._loop):
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                self._loop.run_until_complete(task)
        self._loop.close()
