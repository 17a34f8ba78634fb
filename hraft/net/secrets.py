"""Reads passwords and tokens as people save and pass them: in files, on stdin, in variables and in arguments.

Editors, shells and templates add characters that nobody sees. They are removed, or the error names them. No error contains the
text itself, not even as the name of a file, because a secret is often passed where its file is expected.
"""

from __future__ import annotations

import os
import stat
import sys
from contextlib import nullcontext

from hraft.errors import BadUserFile
from hraft.operating_system.files import (
    permissions_of,
)

WRITABLE_BY_OTHERS = stat.S_IWGRP | stat.S_IWOTH
_LINE_BYTES = 4096
_QUOTES = "\"'`\u2018\u2019\u201c\u201d\u201e\xab\xbb"
#: The beginning of UTF-16 text.
UTF_16_MARKS = (b"\xff\xfe", b"\xfe\xff")


def exposure(mode: int) -> str:
    """Return why a file with these permissions keeps no secret, and the cure; an empty string if it does.

    Its group may read it: that is how Kubernetes and systemd pass secrets to a user other than root.
    """
    if not mode & (WRITABLE_BY_OTHERS | stat.S_IROTH):
        return ""
    deed = "write to" if mode & WRITABLE_BY_OTHERS else "read"
    return f"other users of this machine can {deed} it (mode {mode & 0o777:o}); run chmod 600 on it, or mount it with mode 0440"


def read_secret(path: str, option: str) -> str:
    """Return the secret in the first line of a file that passes `exposure`, or of stdin (`-`).

    `option` passed the path. Raises BadUserFile.
    """
    where = "stdin" if path == "-" else path
    try:
        with nullcontext(sys.stdin.buffer) if path == "-" else open(path, "rb") as file:
            # The permissions of stdin are not checked, because the caller has opened it.
            mode = 0 if path == "-" else permissions_of(os.fstat(file.fileno()))
            line = file.readline(_LINE_BYTES + 1)
    except (OSError, ValueError) as error:
        raise BadUserFile(unreadable(path, option, error)) from error
    if reason := exposure(mode):
        raise BadUserFile(f"{path}: {reason}")
    if line.startswith(UTF_16_MARKS) or b"\0" in line:
        raise BadUserFile(f"{where}: it is UTF-16 text or not text at all; save it as UTF-8")
    if len(line) > _LINE_BYTES:
        raise BadUserFile(f"{where}: its first line is longer than {_LINE_BYTES} bytes")
    secret = visible(line.decode("utf-8", "surrogateescape"), where)
    if not secret:
        raise BadUserFile(f"{where}: its first line must be user:password, a password or a token, and is empty")
    return secret


def visible(text: str, source: str) -> str:
    """Return a secret without a byte order mark and without the line end after it. Raises BadUserFile, which names `source`."""
    secret = text.lstrip("\ufeff").rstrip("\r\n")
    if "\n" in secret or "\r" in secret:
        raise BadUserFile(f"{source} has more than one line, but a secret has one")
    return secret


def is_in_quotes(text: str) -> bool:
    """Whether quotation marks surround a text. Shells remove them, but files and `docker --env-file` keep them."""
    return len(text) > 1 and text[0] in _QUOTES and text[-1] in _QUOTES


def unreadable(path: str, option: str, error: Exception) -> str:
    """Return the error message for a file with a secret that cannot be read. `option` has passed the path."""
    if not os.path.lexists(path):
        return f"{option}: there is no such file; pass the name of a file, and not the secret itself"
    return f"{option} {path} cannot be read: {error.strerror if isinstance(error, OSError) else error}"


def stamp_of_file(path: str) -> tuple[int, ...]:
    """Return a value that changes when a file is written or replaced, or gets other permissions."""
    try:
        found = os.stat(path)
    except OSError:
        return ()
    return found.st_mtime_ns, found.st_ctime_ns, found.st_size, found.st_ino
