"""What test_tls.py shares with its slow tests in tests/slow/edges/net."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from twisted.internet.task import Clock

from hraft.net.certificates import CLIENT, SERVER, CertificateFiles
from hraft.net.tls import LiveCertificates
from tests.net.tls_doubles import Ends
from tests.support import certificates


def of_node(certificate: str | None = None, key: str | None = None, secret: str | None = None) -> LiveCertificates:
    """A node's certificates for its raft port, as `hraft.server.security` opens them."""
    authorities = None if secret else certificates.ca()
    labels = ("--cert", "--key", "--cacert")
    files = CertificateFiles(certificate, key, authorities, labels, secret)
    live = LiveCertificates("peers", files, Clock(), (SERVER, CLIENT), one_authority=True)
    live.open()
    return live


def connect(server: LiveCertificates, client: Any, host: str) -> tuple[bool, str]:
    """Whether the client got through to the node, and otherwise why not, as the node sees it."""
    ends = Ends(server.server_context, client, host)
    ends.flush()
    said: list[Any] = []
    ends.connecting.addBoth(said.append)
    if said and said[0] is ends.client:
        ends.client.say(b"hello")
        ends.flush()
    is_through = ends.server.received == b"hello"
    if not ends.is_over:
        ends.near.abortConnection()
        ends.flush()
    return is_through, ends.accepted.objection


def secret_file(path: Path, secret: str, mode: int = 0o600) -> str:
    """A file with a secret."""
    path.write_text(secret)
    path.chmod(mode)
    return str(path)
