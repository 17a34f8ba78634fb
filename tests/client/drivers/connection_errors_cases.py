"""What test_connection_errors.py shares with its slow tests in tests/slow/edges/client/drivers."""

from __future__ import annotations

import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from hraft.cli.security.certs import CreatedFiles

Server = Callable[[socket.socket], object]


@contextmanager
def listening(serve: Server) -> Iterator[int]:
    """Serve each connection in a thread. Return the port."""
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def accept() -> None:
            with suppress(OSError):
                while True:
                    connection, _ = listener.accept()
                    with connection, suppress(OSError):
                        if is_over.is_set():
                            return
                        serve(connection)

        is_over = threading.Event()
        thread = threading.Thread(target=accept, daemon=True)
        thread.start()
        yield listener.getsockname()[1]
        is_over.set()
        with socket.create_connection(listener.getsockname()):  # Only on Linux, a shutdown would end `accept`.
            thread.join()


def with_tls(made: CreatedFiles, authority: str | None = None) -> Server:
    """Return a server with this certificate. With an authority, clients need a certificate, too."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(made.certificate, made.key)
    if authority is not None:
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(authority)

    def serve(connection: socket.socket) -> None:
        secured = context.wrap_socket(connection, server_side=True, do_handshake_on_connect=False)
        try:
            secured.do_handshake()
            receive(secured)
        except ssl.SSLError:
            # Closing with unread data resets the connection, and the client may lose the TLS alert.
            with socket.socket(fileno=secured.detach()) as plain:
                plain.shutdown(socket.SHUT_WR)
                while plain.recv(1000):
                    pass
        finally:
            secured.close()

    return serve


def receive(connection: socket.socket) -> None:
    """Read a whole request. Closing a socket with unread data would reset the connection."""
    received = b""
    while not received.endswith(b"\r\n\r\n1"):
        data = connection.recv(1000)
        if not data:
            return
        received += data
