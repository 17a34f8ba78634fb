"""Nodes, `hraft certs` and the three clients accept and refuse the same files."""

import os
from pathlib import Path
from textwrap import indent

import pytest
from cryptography.hazmat.primitives import serialization

from hraft import AsyncioClient, BlockingClient, TwistedClient
from hraft.client.drivers.tls import TlsFiles
from hraft.errors import CertificateUnusable
from hraft.net.certificates import CertificateFiles, load, read_certificates
from hraft.net.tls_files import PEM_FILE_BYTES
from tests.support import certificates

FIRST, SECOND = (Path(certificates.ca(name)).read_text() for name in ("ca", "other"))
OWN = certificates.node("localhost")
KEY = Path(OWN.key).read_text()
NOW = read_certificates("cert", OWN.certificate)[0].not_valid_before_utc.timestamp()
BOTH = FIRST + SECOND
CLIENTS = (AsyncioClient, BlockingClient, TwistedClient)
URL = "https://localhost:1"  # No test connects.

USABLE = {
    "CRLF": BOTH.replace("\n", "\r\n").encode(),
    "byte order mark": BOTH.encode("utf-8-sig"),
    "no last newline": BOTH.rstrip().encode(),
    "spaces at the ends": BOTH.replace("\n", " \n").encode(),
    "comments": f"subject=Zoë's CA\n{FIRST}\n# FRONT-END CA\n{SECOND}that was all\n".encode("latin-1"),
    "comments in capitals": f"# BACKEND CA CERTIFICATE\n{FIRST}# END ENTITY CERTIFICATE\n{SECOND}".encode(),
    "a key between": (FIRST + KEY + SECOND).encode(),
    "a repeated certificate": (BOTH + FIRST).encode(),
}
UNUSABLE = {
    "indented": ((FIRST + indent(SECOND, "  ")).encode(), "needs a line of its own"),
    "typographic dashes": ((FIRST + SECOND.replace("-----", "\u2014\u2013")).encode(), "needs a line of its own"),
    "glued": ((FIRST.rstrip() + SECOND).encode(), "needs a line of its own"),
    "commented out": ((FIRST + indent(SECOND, "# ")).encode(), "needs a line of its own"),
    "second in one line": ((FIRST + " ".join(SECOND.split())).encode(), "needs a line of its own"),
    "second with CR": ((FIRST + SECOND.replace("\n", "\r")).encode(), "needs a line of its own"),
    "second with a byte order mark": (f"{FIRST}\n\ufeff{SECOND}".encode(), "invisible characters"),
    "second in UTF-16": (FIRST.encode() + SECOND.encode("utf-16"), "UTF-16"),
    "second with trust settings": ((FIRST + SECOND.replace(" CERT", " TRUSTED CERT")).encode(), "openssl x509"),
    "second without its first line": ((FIRST + SECOND.partition("\n")[2]).encode(), "incomplete"),
    "second damaged": ((FIRST + SECOND.replace("MII", "MI", 1)).encode(), "damaged"),
    "cut off": (BOTH[:-40].encode(), "incomplete"),
    "UTF-16": (BOTH.encode("utf-16"), "UTF-16"),
    "binary": (b"0\x82\x01\x00", "convert it to PEM"),
    "too long": (FIRST.encode() + b"\n" * PEM_FILE_BYTES + SECOND.encode(), "longer than"),
}


def check_refused(path: Path, reason: str, cacert: str | None = None, cert: str | None = None, key: str | None = None) -> None:
    with pytest.raises(CertificateUnusable, match=reason) as refusal:
        load(CertificateFiles(cert, key, cacert), (), NOW)
    assert str(path) in str(refusal.value)
    for kind in CLIENTS:
        with pytest.raises(CertificateUnusable, match=reason) as refusal:
            kind(URL, cacert=cacert, cert=cert, key=key)
        assert str(path) in str(refusal.value)


@pytest.mark.parametrize("kind", USABLE)
def test_no_authority_is_left_out(tmp_path: Path, kind: str) -> None:
    path = tmp_path / "ca.pem"
    path.write_bytes(USABLE[kind])
    authorities = load(CertificateFiles(authorities=str(path)), (), NOW).authorities
    assert 2 == len({each.to_cryptography() for each in authorities})
    assert 2 == len(set(read_certificates("ca", str(path))))
    assert 2 == TlsFiles(str(path), None, None, {}).contexts().ordinary.cert_store_stats()["x509_ca"]


@pytest.mark.parametrize("kind", UNUSABLE)
def test_a_file_that_cannot_be_read_completely_is_refused(tmp_path: Path, kind: str) -> None:
    data, reason = UNUSABLE[kind]
    path = tmp_path / "ca.pem"
    path.write_bytes(data)
    check_refused(path, reason, cacert=str(path))
    check_refused(path, reason, cert=str(path), key=OWN.key)


def test_an_empty_certificate_does_not_hide_the_next_authority(tmp_path: Path) -> None:
    path = tmp_path / "ca.pem"
    path.write_text(f"{FIRST}-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----\n{SECOND}")
    check_refused(path, "damaged", cacert=str(path))


def test_a_certificate_and_key_from_windows_are_accepted(tmp_path: Path) -> None:
    cert, key = tmp_path / "cert", tmp_path / "key"
    cert.write_text(Path(OWN.certificate).read_text(), "utf-8-sig", newline="\r\n")
    key.write_text(KEY, "utf-8-sig", newline="\r\n")
    load(CertificateFiles(str(cert), str(key)), (), NOW)
    TlsFiles(None, str(cert), str(key), {}).check()


@pytest.mark.parametrize("form", [serialization.PrivateFormat.PKCS8, serialization.PrivateFormat.TraditionalOpenSSL])
def test_a_key_with_a_passphrase_is_refused(tmp_path: Path, form: serialization.PrivateFormat) -> None:
    key = serialization.load_pem_private_key(KEY.encode(), None)
    path = tmp_path / "key"
    path.write_bytes(key.private_bytes(serialization.Encoding.PEM, form, serialization.BestAvailableEncryption(b"secret")))
    check_refused(path, "protected by a", cert=OWN.certificate, key=str(path))


@pytest.mark.skipif(not hasattr(os, "mkfifo"), reason="needs named pipes")
@pytest.mark.parametrize("option", ["cacert", "cert", "key"])
def test_a_pipe_is_refused_without_waiting(tmp_path: Path, option: str) -> None:
    path = tmp_path / "fifo"
    os.mkfifo(path)
    files = {"cert": OWN.certificate, "key": OWN.key, option: str(path)}
    check_refused(path, "use a regular file", **files)


def test_a_key_that_is_passed_for_its_file_name_is_not_shown() -> None:
    with pytest.raises(CertificateUnusable) as refusal:
        TlsFiles(None, OWN.certificate, KEY, {}).check()
    assert "key: pass the name of a file, and not its contents" == str(refusal.value)


def test_ssl_needs_the_own_certificate_first(tmp_path: Path) -> None:
    path = tmp_path / "chain"
    path.write_text(FIRST + Path(OWN.certificate).read_text())
    with pytest.raises(CertificateUnusable, match="own certificate must come first"):
        TlsFiles(None, str(path), OWN.key, {}).check()
