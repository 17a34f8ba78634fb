"""Extracts certificates and keys from PEM files, for nodes and all clients. It imports little, so that scripts start fast.

PEM is ASCII text, but people edit, copy and concatenate the files. So the parser tolerates any line endings, indentation, UTF-16,
byte order marks, text around the blocks, and blocks without a newline between them.
"""

from __future__ import annotations

import re
from base64 import b64decode, encodebytes
from collections.abc import Iterator

PEM_FILE_BYTES = 1024 * 1024

_BEGIN = re.compile(r"-----\s*BEGIN\s+([A-Z0-9 ]*[A-Z0-9])\s*-----")
#: What is removed before base64 decoding: characters outside the base64 alphabet, such as whitespace and invisible characters,
#: and literal `\n` and `\r` escapes, which remain when a file was quoted for JSON or for an environment variable.
_NOT_BASE64 = re.compile(r"\\[nr]|[^A-Za-z0-9+/=]")
_TRUSTED = "TRUSTED CERTIFICATE"
_CERTIFICATES = ("CERTIFICATE", "X509 CERTIFICATE", _TRUSTED)
_KEYS = ("PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY", "DSA PRIVATE KEY", "ENCRYPTED PRIVATE KEY")


def certificates_in(data: bytes) -> list[str]:
    """Return each certificate in a file as a PEM block.

    Raises ValueError with the reason, for example if there is no certificate, or if a block is damaged.
    """
    found = []
    for label, body in _blocks(data):
        if label in _CERTIFICATES:
            der = _decoded(label, body)
            if label == _TRUSTED:
                # Keep only the certificate itself: in this format, OpenSSL appends trust settings to it.
                der = der[: 4 + int.from_bytes(der[2:4], "big")]
            found.append(_block("CERTIFICATE", der))
    if not found:
        raise ValueError(f"it contains no PEM certificate (-----BEGIN CERTIFICATE-----){_hint(data)}")
    return found


def key_in(data: bytes) -> str:
    """Return the first private key in a file as a PEM block.

    Raises ValueError with the reason, for example if the key is missing or encrypted.
    """
    for label, body in _blocks(data):
        if label in _KEYS:
            if "ENCRYPTED" in label or "ENCRYPTED" in body:
                raise ValueError("the key is protected by a passphrase; store it without one")
            return _block(label, _decoded(label, body))
    raise ValueError(f"it contains no PEM private key (-----BEGIN PRIVATE KEY-----){_hint(data)}")


def _blocks(data: bytes) -> Iterator[tuple[str, str]]:
    """Yield the label and the text of each block."""
    if len(data) > PEM_FILE_BYTES:
        raise ValueError(f"it is longer than {PEM_FILE_BYTES} bytes")
    # Removing the zero bytes turns UTF-16 text into ASCII.
    _, *parts = _BEGIN.split(data.replace(b"\0", b"").decode("ascii", "replace"))
    for label, rest in zip(parts[::2], parts[1::2], strict=True):
        body, end, _ = rest.partition(f"END {label}")
        if not end:
            raise ValueError(f"it is incomplete: the line -----END {label}----- is missing")
        yield label, body


def _decoded(label: str, body: str) -> bytes:
    try:
        return b64decode(_NOT_BASE64.sub("", body))
    except ValueError as error:
        raise ValueError(f"the data after -----BEGIN {label}----- is damaged") from error


def _block(label: str, der: bytes) -> str:
    return f"-----BEGIN {label}-----\n{encodebytes(der).decode()}-----END {label}-----\n"


def _hint(data: bytes) -> str:
    return "; it is a binary file, so convert it to PEM with openssl" if data[:2] == b"0\x82" else ""
