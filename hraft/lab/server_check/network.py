"""The network between three lab nodes: TCP relays that can hold data back.

A node finds its peers by its own `--port`. So each node gets a range of ports of its own, and in that range, a relay listens in
place of each peer.
"""

import select
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from math import inf
from threading import Condition, Thread

HOST = "127.0.0.1"
NODES = (1, 2, 3)
#: The distances of a node's HTTP port and its AMP port from `--port` plus its number.
_OFFSETS = (0, 10)
#: The values to try for `--port`. They lie below the ports that systems give to outgoing connections.
_BASE_PORTS = range(13000, 20000, 20)
_CHUNK_BYTES = 1024
_POLL_SECONDS = 0.1


class Network:
    """Relays all connections between the nodes until `stack` is closed. `base_ports` has the `--port` of each node."""

    def __init__(self, stack: ExitStack) -> None:
        #: The node that dials each listening socket, the node that it wants to reach, and the offset of that port.
        self._routes: dict[socket.socket, tuple[int, int, int]] = {}
        self._changed = Condition()
        self.cut_off_node: int | None = None
        self._is_awaiting_leader = False
        self._is_closed = False
        #: How many more bytes each node may receive on the connections that its peers have opened.
        self.allowed_bytes = dict.fromkeys(NODES, inf)
        self.base_ports = {node: self._reserve_ports(node, stack) for node in NODES}
        acceptor = Thread(target=self._accept, daemon=True)
        acceptor.start()
        stack.callback(acceptor.join)
        stack.callback(self._close)

    def cut_off(self, node: int) -> None:
        """Hold back all further messages from and to a node."""
        self.cut_off_node = node

    def cut_off_next_leader(self) -> None:
        """Cut off the first node that sends AppendEntries on a new connection, before that message arrives."""
        self._is_awaiting_leader = True

    def reconnect(self) -> None:
        """End the cut-off, and deliver the messages that it has held back."""
        with self._changed:
            self._is_awaiting_leader = False
            self.cut_off_node = None
            self._changed.notify_all()

    def allow(self, node: int, size_bytes: float) -> None:
        """Let at most `size_bytes` more reach a node. The node still gets the responses to its own requests."""
        with self._changed:
            self.allowed_bytes[node] = size_bytes
            self._changed.notify_all()

    def _close(self) -> None:
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    def _reserve_ports(self, node: int, stack: ExitStack) -> int:
        """Find a free range of ports for a node, and listen on the ports of its peers in that range."""
        for base_port in _BASE_PORTS:
            with suppress(OSError), ExitStack() as attempt:
                routes = {}
                # No node uses the base port itself. Holding that port keeps a concurrent check out of the whole range.
                attempt.enter_context(socket.create_server((HOST, base_port)))
                for target in NODES:
                    for offset in _OFFSETS:
                        listener = attempt.enter_context(socket.create_server((HOST, base_port + offset + target)))
                        if target == node:
                            listener.close()
                        else:
                            routes[listener] = (node, target, offset)
                stack.enter_context(attempt.pop_all())
                self._routes.update(routes)
                return base_port
        raise OSError(f"there are no free ports from {_BASE_PORTS.start} to {_BASE_PORTS.stop}")

    def _accept(self) -> None:
        while not self._is_closed:
            for listener in select.select(list(self._routes), [], [], _POLL_SECONDS)[0]:
                with suppress(OSError):
                    Thread(target=self._relay, args=(listener.accept()[0], *self._routes[listener]), daemon=True).start()

    def _relay(self, incoming: socket.socket, source: int, target: int, offset: int) -> None:
        # An older connection can still have messages from a leader that has been killed.
        is_new_connection = self._is_awaiting_leader

        def wait_for_permission(data: bytes) -> None:
            size_bytes = len(data)
            with self._changed:
                if self._is_awaiting_leader and is_new_connection and b"AppendEntries" in data:
                    self._is_awaiting_leader = False
                    self.cut_off(source)
                while not self._is_closed and (self.cut_off_node in (source, target) or self.allowed_bytes[target] < size_bytes):
                    self._changed.wait()
                self.allowed_bytes[target] -= size_bytes

        address = (HOST, self.base_ports[target] + offset + target)
        with suppress(OSError), incoming, socket.create_connection(address) as outgoing:
            responses = Thread(target=_copy, args=(outgoing, incoming, lambda _: None), daemon=True)
            responses.start()
            _copy(incoming, outgoing, wait_for_permission)
            responses.join()


def _copy(source: socket.socket, target: socket.socket, before_sending: Callable[[bytes], None]) -> None:
    """Copy data until one of the connections ends, and then end the connection `target`."""
    with suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(_CHUNK_BYTES):
            before_sending(data)
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
