"""Certificates for tests, created once per run, from an authority named "ca" by default, with any validity period.

They are created by `hraft.cli.security.certs` with a changed clock.
"""

import atexit
import shutil
import tempfile
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path
from unittest import mock

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from OpenSSL import SSL

from hraft.cli.security import certs
from hraft.cli.security.certs import CreatedFiles
from hraft.net.certificates import CertificateAndKey, CertificateFiles, load
from hraft.net.tls import client_context, server_context

AGE_DAYS = 1000


@cache
def folder() -> Path:
    """The directory of all certificates."""
    path = Path(tempfile.mkdtemp(prefix="hraft-certificates-"))
    atexit.register(shutil.rmtree, path, ignore_errors=True)
    return path


def ca(name: str = "ca") -> str:
    """Return the certificate file of an authority."""
    return _ca(name)


@cache
def _ca(name: str) -> str:
    with _days_ago(AGE_DAYS):
        return certs.make_authority(str(folder() / name)).certificate


@cache
def node(*hosts: str, by: str = "ca", age_days: int = 0, days: int = 365, name: str = "") -> CreatedFiles:
    """Create a certificate of a node for these hosts."""
    ca(by)
    with _days_ago(age_days):
        return certs.sign_node(str(folder() / by), name or f"node{_number()}", hosts, days)


@cache
def server_only(host: str) -> CreatedFiles:
    """Create a certificate as public authorities do: it is not valid for clients."""
    return certs._sign(str(Path(ca()).parent), f"server{_number()}", [x509.DNSName(host)], (certs.SERVER,), 365)


@cache
def client(by: str = "ca", age_days: int = 0, days: int = 365) -> CreatedFiles:
    """Create a certificate of a client."""
    ca(by)
    with _days_ago(age_days):
        return certs.sign_client(str(folder() / by), f"client{_number()}", days)


@cache
def authority(name: str, days: int, by: CreatedFiles | None = None, renewed: CreatedFiles | None = None) -> CreatedFiles:
    """Create a root that may have intermediates, or an intermediate, in a directory for `hraft certs`. It ends in `days`.

    It has the key of `renewed`, if that is given.
    """
    key = ec.generate_private_key(ec.SECP256R1()) if renewed is None else _key_of(renewed)
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    issuer = subject if by is None else x509.load_pem_x509_certificate(Path(by.certificate).read_bytes()).subject
    now = certs._now()
    builder = certs._builder(subject, issuer, key, now - timedelta(days=AGE_DAYS), now + timedelta(days=days))
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    directory = folder() / f"{name}{_number()}"
    directory.mkdir()
    return certs._written(directory, "ca", [builder.sign(key if by is None else _key_of(by), hashes.SHA256())], key)


def _key_of(made: CreatedFiles) -> ec.EllipticCurvePrivateKey:
    return serialization.load_pem_private_key(Path(made.key).read_bytes(), None)


def tomorrow() -> float:
    """Return a time at which the certificates of this run are valid, in seconds since the epoch."""
    return (node("localhost").expires_at - timedelta(days=364)).timestamp()


def expired(*hosts: str) -> CreatedFiles:
    """Create an expired certificate of a node."""
    return node(*hosts, age_days=400, days=1)


@cache
def weak(*hosts: str) -> CreatedFiles:
    """Create a certificate of a node with a key that OpenSSL rejects as too short."""
    with (
        mock.patch.object(certs.ec, "SECP256R1", ec.SECP192R1),
        mock.patch.object(certs, "objection_in_handshake", return_value=""),
    ):
        return node(*hosts, name="weak")


def credentials(made: CreatedFiles | None = None, authorities: str | None = None) -> CertificateAndKey:
    """Load certificate files without checking whether they are valid today."""
    files = CertificateFiles(made and made.certificate, made and made.key, authorities)
    return load(files, (), 0 if made is None else made.expires_at.timestamp() - 60)


@cache
def server(made: CreatedFiles, authorities: str | None = None) -> Callable[[], SSL.Context]:
    """Return the TLS context of a server with these files."""
    context = server_context(credentials(made, authorities), (b"http/1.1",))
    return lambda: context


@cache
def dialler(authorities: str | None = None, made: CreatedFiles | None = None) -> Callable[[], SSL.Context]:
    """Return the TLS context of a client that trusts these authorities and uses this certificate."""
    context = client_context(credentials(made, authorities or ca()))
    return lambda: context


_numbers = iter(range(1_000_000))


def _number() -> int:
    return next(_numbers)


def _days_ago(days: int) -> mock._patch[object]:
    then = datetime.now(UTC).replace(microsecond=0) - timedelta(days=days)
    return mock.patch("hraft.cli.security.certs._now", lambda: then)
