"""`close` ends the calls in progress at once, with `Closed`, at whatever point they are."""

import socket
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from hraft import BlockingClient, ClientError
from hraft.client.drivers import blocking as blocking_driver
from hraft.client.drivers.tls import TlsFiles
from tests.client.closing_cases import HALF_A_RESPONSE


def test_a_backup_that_is_cut_off_does_not_count_as_complete():
    def serve():
        with listener.accept()[0] as connection:
            connection.recv(65536)
            connection.sendall(HALF_A_RESPONSE)
            connection.recv(1)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        client = BlockingClient(f"http://127.0.0.1:{listener.getsockname()[1]}/mounted")
        with ThreadPoolExecutor(1) as thread, pytest.raises(ClientError):
            thread.submit(client.snapshot, lambda piece: client.close()).result()


def test_a_thread_cannot_send_clear_text_while_its_connection_is_closed():
    """`SSLSocket.shutdown` turns TLS off before it ends the connection."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        plain = socket.create_connection(listener.getsockname())
        with ssl.create_default_context().wrap_socket(plain, server_hostname="node", do_handshake_on_connect=False) as secured:
            connection, driver = SimpleNamespace(sock=secured), blocking_driver.BlockingDriver(TlsFiles(None, None, None))
            blocking_driver._ResponseStream(driver, "", connection).close()
            assert secured._sslobj is not None
