"""Reads passwords and tokens from files, stdin, environment variables and arguments.

Editors, shells and templates often add invisible characters. These are either removed or named in the error message.

No error message contains the secret. The name of a missing file is not shown either, because people often pass the secret itself
where a file name is expected.
"""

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
#: The byte order marks with which UTF-16 text begins.
UTF_16_MARKS = (b"\xff\xfe", b"\xfe\xff")


def exposure(mode: int) -> str:
    """Return a message if the file mode `mode` is unsafe for a secret, or an empty string if it is safe.

    The message names the problem and how to fix it. Read access for the group is allowed, because that is how Kubernetes and
    systemd pass secrets to a user other than root.
    """
    if not mode & (WRITABLE_BY_OTHERS | stat.S_IROTH):
        return ""
    deed = "write to" if mode & WRITABLE_BY_OTHERS else "read"
    return f"other users of this machine can {deed} it (mode {mode & 0o777:o}); run chmod 600 on it, or mount it with mode 0440"


def read_secret(path: str, option: str) -> str:
    """Return the secret in the first line of a file, or of stdin if `path` is `-`.

    `option` is the name of the option that supplied the path, for error messages. Raises BadUserFile, also if `exposure` finds
    the file's permissions unsafe.
    """
    where = "stdin" if path == "-" else path
    try:
        with nullcontext(sys.stdin.buffer) if path == "-" else open(path, "rb") as file:
            # The permissions of stdin are not checked, because it was opened by whatever started this process.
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
    """Return a secret without a leading byte order mark and trailing line endings.

    Raises BadUserFile if the secret has several lines. `source` describes its origin, for the error message.
    """
    secret = text.lstrip("\ufeff").rstrip("\r\n")
    if "\n" in secret or "\r" in secret:
        raise BadUserFile(f"{source} has more than one line, but a secret has one")
    return secret


def is_in_quotes(text: str) -> bool:
    """Return whether `text` is enclosed in quotation marks. Shells remove them, but files and `docker --env-file` keep them."""
    return len(text) > 1 and text[0] in _QUOTES and text[-1] in _QUOTES


def unreadable(path: str, option: str, error: Exception) -> str:
    """Return the error message for a secret file that cannot be read. `option` is the option that supplied the path."""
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
