"""The slow tests that belong to tests/net/test_tls.py."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from hraft.errors import CertificateUnusable
from hraft.net.certificates import HOST
from tests.net.tls_cases import connect, of_node, secret_file
from tests.support import certificates
from tests.support.requirements import needs_posix, needs_program


def signed_by_openssl(folder: Path, extensions: str) -> certificates.CreatedFiles:
    """A certificate of the tests' authority, signed by the openssl command with these extensions."""
    ca = Path(certificates.ca())
    key, request, made = (folder / name for name in ("key.pem", "request.pem", "made.pem"))
    (folder / "extensions").write_text(extensions)
    for command in (
        f"req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=x -keyout {key} -out {request}",
        f"x509 -req -in {request} -CA {ca} -CAkey {ca.with_name('ca-key.pem')} -days 400 "
        f"-extfile {folder}/extensions -out {made}",
    ):
        subprocess.run(["openssl", *command.split()], check=True, capture_output=True)
    return certificates.CreatedFiles(str(made), str(key), certificates.node("localhost").expires_at)


@needs_program("openssl")
@pytest.mark.parametrize(
    ("extensions", "is_nodes"),
    [
        ("subjectAltName=DNS:n2,IP:10.0.0.2", True),
        ("subjectAltName=DNS:n2\nextendedKeyUsage=serverAuth,clientAuth", True),
        ("subjectAltName=DNS:n2\nextendedKeyUsage=clientAuth", False),
        ("extendedKeyUsage=clientAuth", False),
        ("extendedKeyUsage=serverAuth,clientAuth", False),
        ("subjectAltName=email:ada@example.org", False),
        ("basicConstraints=CA:FALSE", False),
    ],
)
@needs_posix
def test_only_certificates_of_nodes_open_the_raft_port(tmp_path: Path, extensions: str, is_nodes: bool) -> None:
    """With a client certificate of the same authority, its owner could otherwise write without a password.

    A node also refuses to start with a certificate that the other nodes would reject.
    """
    usual = certificates.node("localhost")
    node = of_node(usual.certificate, usual.key)
    made = signed_by_openssl(tmp_path, extensions)
    is_through, objection = connect(node, certificates.dialler(None, made), "localhost")
    assert (is_nodes, is_nodes) == (is_through, objection == "")
    if is_nodes:
        of_node(made.certificate, made.key)
    else:
        assert "for clients" in objection or "the certificate does not name a host" in objection
        with pytest.raises(CertificateUnusable, match="--cert"):
            of_node(made.certificate, made.key)


def test_a_new_secret_needs_no_restart(tmp_path: Path) -> None:
    """The files are exchanged and reloaded, as certificates are."""
    one, two = (of_node(secret=secret_file(tmp_path / name, "a" * 64)) for name in ("one", "two"))
    secret_file(tmp_path / "one", "b" * 64)
    one.reload()
    assert not connect(one, two.client_context, HOST)[0]
    secret_file(tmp_path / "two", "b" * 64)
    two.reload()
    assert connect(one, two.client_context, HOST)[0]
