"""A client without certificate files uses the system's authorities."""

import ssl
from unittest.mock import Mock

import pytest

from hraft.client.drivers.tls import TlsFiles
from tests.support import certificates


@pytest.fixture
def files(monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", certificates.ca())
    return TlsFiles(None, None, None, {})


def test_the_authorities_are_loaded_again_only_for_an_urgent_connection(files, monkeypatch):
    monkeypatch.setattr(ssl, "create_default_context", create := Mock(wraps=ssl.create_default_context))
    contexts = files.contexts()
    assert 1 == create.call_count
    assert contexts.urgent is contexts.urgent is not contexts.ordinary
    assert 2 == create.call_count


def test_an_urgent_connection_trusts_authorities_that_can_no_longer_be_read(files, monkeypatch, tmp_path):
    contexts = files.contexts()
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "missing"))
    assert contexts.ordinary.get_ca_certs() == contexts.urgent.get_ca_certs() != []


def test_both_contexts_are_created_at_once_if_their_authorities_cannot_be_counted(files, monkeypatch, tmp_path):
    monkeypatch.setattr(ssl.SSLContext, "cert_store_stats", Mock(side_effect=NotImplementedError))
    contexts = files.contexts()
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "missing"))
    assert contexts.urgent is not contexts.ordinary
    assert contexts.ordinary.get_ca_certs() == contexts.urgent.get_ca_certs() != []
