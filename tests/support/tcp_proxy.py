"""A TCP proxy on loopback that fails as balancers do: it refuses, stalls and forgets connections."""

import select
import socket
from contextlib import suppress
from threading import Event, Thread

from tests.support.ports import free_ports


class TcpProxy:
    """Passes connections on to a port. It refuses them until `serve` is called."""

    def __init__(self) -> None:
        [self.port] = free_ports(1)
        #: The connections that their clients have not closed, and those of them whose data is dropped.
        self.open: set[socket.socket] = set()
        self.forgotten: set[socket.socket] = set()
        #: The next request that begins with these bytes reaches the node, but its connection ends in place of the response.
        self.fatal_request: bytes | None = None
        self._target_port: int | None = None
        self._listener: socket.socket | None = None
        self._awaited_count = 0
        self._has_gathered = Event()
        self._has_gathered.set()

    def serve(self, target_port: int | None) -> None:
        """Pass new connections on to this port. With None, accept them and never respond."""
        self._target_port = target_port
        if self._listener is None:
            self._listener = socket.create_server(("127.0.0.1", self.port))
            Thread(target=self._accept, args=(self._listener,), daemon=True).start()

    def refuse(self) -> None:
        """End all connections, and accept no new ones."""
        listener, self._listener = self._listener, None
        for each in (*([] if listener is None else [listener]), *self.open.copy()):
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
        if listener is not None:
            listener.close()

    def forget(self) -> None:
        """Drop the data of the present connections from now on, without closing them."""
        self.forgotten.update(self.open.copy())

    def gather(self, count: int) -> None:
        """Hold back all data until this many connections are open, so that a client cannot use one of them twice."""
        self._awaited_count = count
        self._has_gathered.clear()

    def _accept(self, listener: socket.socket) -> None:
        with suppress(OSError):
            while True:
                client, _ = listener.accept()
                self.open.add(client)
                if len(self.open) >= self._awaited_count:
                    self._has_gathered.set()
                Thread(target=self._carry, args=(client, self._target_port), daemon=True).start()

    def _carry(self, client: socket.socket, target_port: int | None) -> None:
        with client, socket.socket() as node, suppress(OSError):
            if target_port is None:
                self.forgotten.add(client)
            else:
                node.connect(("127.0.0.1", target_port))
                for each in (client, node):
                    each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            loses_response = False
            while True:
                source = select.select([client] if client in self.forgotten else [client, node], [], [])[0][0]
                if not (data := source.recv(65536)):
                    break
                if source is node and loses_response:
                    break
                if self.fatal_request and data.startswith(self.fatal_request):
                    self.fatal_request = None
                    loses_response = True
                self._has_gathered.wait(60)
                if client not in self.forgotten:
                    (node if source is client else client).sendall(data)
        self.open.discard(client)
        self.forgotten.discard(client)
