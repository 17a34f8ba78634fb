"""Reads certificate and key files, for nodes and all clients. It imports little, so that scripts start fast.

`ssl` and `cryptography` parse the files. This module only refuses the files that they would hang on, read only in part, or reject
without a usable reason. Each error is a CertificateUnusable whose message begins with `where`: the option and the file.

Certificates and keys must be regular files in PEM format. Each `-----BEGIN` and `-----END` marker needs a line of its own,
without indentation. hraft refuses a file that it could only read in part, and a key with a passphrase. In a client's `cert`
file, put its own certificate first, followed by any intermediate ones.
"""

import errno
import os
import re
import stat

from hraft.errors import CertificateUnusable
from hraft.operating_system.files import O_NONBLOCK

PEM_FILE_BYTES = 1024 * 1024
DAMAGED_CERTIFICATE = "one of its certificates is damaged"

_BEGIN_CERTIFICATE = "-----BEGIN CERTIFICATE-----"
#: An editor may have turned the hyphens into dashes. The words alone can be part of a comment.
_MARKER_WORDS = re.compile(r"(--|[\u2010-\u2015])\s*(BEGIN|END)\s[A-Z0-9 ]{0,20}(CERTIFICATE|PRIVATE KEY)\b")
_MARKER_LINE = re.compile(r"-----(BEGIN|END) [A-Z0-9]+( [A-Z]+)*-----[ \t\r]*")


def read_regular_file(path: str, most_bytes: int) -> tuple[bytes, os.stat_result]:
    """Read a regular file. Return its data and `os.stat` result. Raises OSError.

    Returns up to `most_bytes` + 1 bytes, so that the caller can detect a file that is too long. Other kinds of files are errors:
    a pipe would block until another process writes to it, and could not be read again.
    """
    if os.path.isdir(path):  # Check explicitly, because Windows would only report "access denied" for a directory.
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR))
    descriptor = os.open(path, os.O_RDONLY | O_NONBLOCK)
    with os.fdopen(descriptor, "rb", closefd=True) as file:
        found = os.fstat(descriptor)
        if not stat.S_ISREG(found.st_mode):
            raise OSError(errno.EINVAL, "it is a pipe, a socket or a device; use a regular file")
        return file.read(most_bytes + 1), found


def read_certificate_file(where: str, path: str) -> str:
    """Return the text of a PEM file with at least one certificate."""
    text = _read_pem(where, path)
    if other_form := re.search("BEGIN (TRUSTED|X509) CERTIFICATE", text):
        way_out = "convert that certificate with `openssl x509`, which reads only the first certificate of a file"
        raise CertificateUnusable(f"{where}: it has the line {other_form[0]}; {way_out}")
    if _BEGIN_CERTIFICATE not in text:
        raise CertificateUnusable(f"{where}: it contains no PEM certificate ({_BEGIN_CERTIFICATE})")
    if text.count(_BEGIN_CERTIFICATE) != text.count("-----END CERTIFICATE-----"):
        raise CertificateUnusable(f"{where}: it is incomplete: a certificate lacks its BEGIN line or its END line")
    return text


def read_authority_file(where: str, path: str) -> list[str]:
    """Return a text for each certificate in a CA file.

    The caller loads them one by one, because pyOpenSSL reads only the first certificate of a text, and `ssl` stops without an
    error at an empty one.
    """
    _, *blocks = read_certificate_file(where, path).split(_BEGIN_CERTIFICATE)
    return [_BEGIN_CERTIFICATE + block for block in blocks]


def read_key_file(where: str, path: str) -> str:
    """Return the text of a PEM file with a private key that has no passphrase."""
    text = _read_pem(where, path)
    if "PRIVATE KEY-----" not in text:
        raise CertificateUnusable(f"{where}: it contains no PEM private key (-----BEGIN PRIVATE KEY-----)")
    if "BEGIN ENCRYPTED" in text or "Proc-Type: 4,ENCRYPTED" in text:
        raise CertificateUnusable(f"{where}: the key is protected by a passphrase; store it without one")
    return text


def _read_pem(where: str, path: str) -> str:
    """Return the text of a PEM file, with `?` for each character that is not ASCII, because `ssl` accepts no others."""
    try:
        data, _ = read_regular_file(path, PEM_FILE_BYTES)
    except OSError as error:
        if "-----BEGIN" in str(path):
            raise CertificateUnusable(f"{where.partition(' ')[0]}: pass the name of a file, and not its contents") from None
        raise CertificateUnusable(f"{where}: {error.strerror}") from error
    except ValueError as error:  # The path contains a null byte.
        raise CertificateUnusable(f"{where}: {error}") from error
    if len(data) > PEM_FILE_BYTES:
        raise CertificateUnusable(f"{where}: it is longer than {PEM_FILE_BYTES} bytes")
    if data.startswith(b"0\x82"):
        raise CertificateUnusable(f"{where}: it is a binary file, so convert it to PEM with openssl")
    if b"\0" in data:
        raise CertificateUnusable(f"{where}: it is UTF-16 text or not text at all; save it as PEM in UTF-8")
    text = data.decode("utf-8-sig", "replace")
    # OpenSSL takes a block for a comment, and reports no error, unless the block's marker has a line to itself.
    for number, line in enumerate(text.split("\n"), 1):
        if _MARKER_WORDS.search(line) and not _MARKER_LINE.fullmatch(line):
            raise CertificateUnusable(
                f"{where}: line {number}: each -----BEGIN ...----- and -----END ...----- needs a line of its own, "
                "without indentation, #, quotes or invisible characters such as a byte order mark"
            )
    return text.encode("ascii", "replace").decode()
