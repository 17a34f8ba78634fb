"""Connections that fail: the three drivers report the same reason, and know whether the node can have received the request."""

from __future__ import annotations

import asyncio
import os
import re
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from textwrap import indent

import pytest

from hraft import AsyncioClient, BlockingClient, TwistedClient
from hraft.cli.security.certs import make_authority, sign_client, sign_node
from hraft.client.client import Client
from hraft.client.drivers.blocking import run
from hraft.client.drivers.interface import ResponseLost
from hraft.client.drivers.tls import TlsFiles
from hraft.errors import CertificateUnusable
from tests.client.drivers.connection_errors_cases import listening, with_tls


def test_a_write_is_sent_once() -> None:
    """If a connection breaks after some requests, the HTTP library does not send a write again by itself."""
    received: list[bytes] = []

    def serve(connection: socket.socket) -> None:
        received.append(connection.recv(1000))
        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")
        received.append(connection.recv(1000))

    async def twice(client: Client, url: str) -> None:
        stream = await client._caller.driver.send("GET", f"{url}/v1/kv/a", {}, None, 5.0)
        while await stream.read(5.0):
            pass
        with pytest.raises(ResponseLost):
            await client._caller.driver.send("DELETE", f"{url}/v1/kv/a", {}, None, 5.0)
        await client.close()

    async def with_asyncio(url: str) -> None:
        await twice(AsyncioClient(url), url)

    with listening(serve) as port, ThreadPoolExecutor(1) as thread:
        url = f"http://127.0.0.1:{port}"
        thread.submit(asyncio.run, with_asyncio(url)).result()
        thread.submit(lambda: run(twice(BlockingClient(url)._wrapped, url))).result()
    assert [b"GET", b"DELETE"] * 2 == [request.partition(b" ")[0] for request in received]


def test_unusable_files(tmp_path: Path) -> None:
    """All clients reject files that they cannot use with the same words."""
    empty, missing = tmp_path / "empty", str(tmp_path / "missing")
    empty.touch()
    for files, reason in (
        ({"cacert": missing}, f"cacert {missing}: No such file or directory"),
        ({"cert": missing, "key": missing}, f"cert {missing}: No such file or directory"),
        ({"cacert": str(empty)}, f"cacert {empty}: it contains no PEM certificate"),
        ({"cert": missing}, "cert and key are used together"),
    ):
        for kind in (AsyncioClient, BlockingClient, TwistedClient):
            with pytest.raises(CertificateUnusable, match=re.escape(reason)):
                kind("https://localhost:1", **files)  # type: ignore[arg-type]


def test_files_as_people_save_them(tmp_path: Path) -> None:
    """The clients read the same certificates as the nodes: none is left out, and that of the key comes first."""
    authority, other = make_authority(str(tmp_path)), make_authority(str(tmp_path / "other"))
    client = sign_client(str(tmp_path), "client")
    first, second, own = (Path(made.certificate).read_text() for made in (authority, other, client))
    (tmp_path / "both").write_bytes(f"{first.rstrip()}{indent(second, '  ')}".encode("utf-16"))
    (tmp_path / "chain").write_bytes(f"{first}{own}".replace("\n", "\r\n").encode("utf-8-sig"))
    context = TlsFiles(str(tmp_path / "both"), str(tmp_path / "chain"), client.key).context()
    assert 2 == context.cert_store_stats()["x509_ca"]
    guarded = with_tls(sign_node(str(tmp_path), "node", ["localhost"]), authority.certificate)
    with listening(guarded) as port, socket.create_connection(("127.0.0.1", port)) as plain:
        secured = context.wrap_socket(plain, server_hostname="localhost")
        secured.sendall(b"\r\n\r\n1")
        assert b"" == secured.recv(1)
        secured.close()


def test_renewed_files(tmp_path: Path) -> None:
    """A renewed certificate is used as soon as its key has been replaced, too. Until then, calls work with the old one."""
    folder = str(tmp_path)
    authority = make_authority(folder).certificate
    first, second = sign_client(folder, "first"), sign_client(folder, "second")
    files = TlsFiles(authority, first.certificate, first.key)
    old = files.context()
    assert old is files.context()
    os.replace(second.certificate, first.certificate)
    assert old is files.context()
    os.remove(first.key)
    assert old is files.context()
    os.replace(second.key, first.key)
    assert old is not files.context()


def test_a_node_that_was_restarted() -> None:
    """A connection that the node has closed while it was idle is not used again: the write would fail with an unknown outcome."""
    body = b'{"key":"a","revision":1,"create_revision":1,"version":1}'
    response = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)

    def serve(connection: socket.socket) -> None:
        connection.recv(1000)
        connection.sendall(response)

    def script(port: int) -> None:
        with BlockingClient(f"http://127.0.0.1:{port}", idempotent=False) as client:
            for _ in range(3):
                assert 1 == client.put("a", b"").version
                [[(connection, _)]] = client._wrapped._caller.driver._idle.values()  # type: ignore[attr-defined]
                connection.sock.recv(1)  # Waits until the connection is closed.

    with listening(serve) as port, ThreadPoolExecutor(1) as thread:
        thread.submit(script, port).result()
