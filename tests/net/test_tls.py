"""Connections between nodes under TLS: only nodes may connect, by a node's certificate or by the secret that all nodes share."""

from __future__ import annotations

from pathlib import Path

import pytest

from hraft.errors import CertificateUnusable
from hraft.net.certificates import HOST
from tests.net.tls_cases import connect, of_node, secret_file
from tests.support import certificates
from tests.support.requirements import needs_posix


def test_certificates_of_the_trial_authority() -> None:
    """`hraft certs node` makes nodes, `hraft certs client` does not."""
    usual = certificates.node("localhost")
    node = of_node(usual.certificate, usual.key)
    assert connect(node, certificates.dialler(None, certificates.node("n2")), "localhost")[0]
    assert (False, "the certificate is for clients, not for nodes: its extended key usage lacks serverAuth") == connect(
        node, certificates.dialler(None, certificates.client()), "localhost"
    )


def test_nodes_with_the_same_secret(tmp_path: Path) -> None:
    """They connect to each other, but not to other nodes, in both directions."""
    one, same = (of_node(secret=secret_file(tmp_path / name, "a" * 64 + end)) for name, end in (("one", ""), ("two", "\n")))
    other = of_node(secret=secret_file(tmp_path / "three", "b" * 64))
    assert (True, "") == connect(one, same.client_context, HOST)
    assert not connect(one, other.client_context, HOST)[0]
    assert not connect(other, one.client_context, HOST)[0]
    usual = certificates.node(HOST)
    assert not connect(one, certificates.dialler(None, usual), HOST)[0]
    assert not connect(of_node(usual.certificate, usual.key), one.client_context, HOST)[0]


@needs_posix
def test_unusable_secrets(tmp_path: Path) -> None:
    """Other users may read it, or it is easy to guess. The message does not contain the secret."""
    for path, words in (
        (secret_file(tmp_path / "short", "hunter2"), "openssl rand"),
        (secret_file(tmp_path / "open", "a" * 64, 0o644), "chmod 600"),
        (str(tmp_path), "Is a directory"),
    ):
        with pytest.raises(CertificateUnusable, match=words) as caught:
            of_node(secret=path)
        assert path in str(caught.value)
        assert "hunter2" not in str(caught.value)
