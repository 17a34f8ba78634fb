"""Credentials of a client or a joining node: the value of the Authorization header."""

import os
import re
from base64 import b64decode, b64encode
from contextlib import suppress
from typing import Any

from msgspec import Struct

from hraft.errors import BadUserFile
from hraft.net.secrets import is_in_quotes, read_secret, visible

_TOKEN = re.compile(r"[!-9;-~]{1,1024}")
#: The format of the tokens that `hraft users token` generates.
_OWN_TOKEN = re.compile(r"hraft_[\w-]{43}", re.ASCII)
#: Paths with these prefixes can refer to file descriptors. They are never reread, because a descriptor may later refer to a
#: different file.
_DESCRIPTORS = ("/dev/stdin", "/dev/fd/", "/proc/")


class Credentials(Struct, frozen=True, dict=True):
    """The credentials of one user. The secret does not appear in `repr`.

    If the credentials were read from a regular file, the client rereads the file when a node rejects them. This does not
    apply to stdin, or to paths under `/dev/fd/` and `/proc/`.
    """

    # The path of the credentials file is stored in `__dict__`, and not in a field, so that it does not affect equality:
    # credentials with the same secret are equal, regardless of their source.
    authorization: str

    def __repr__(self) -> str:
        return "Credentials()"

    def __reduce__(self) -> tuple[Any, ...]:
        return (*super().__reduce__(), vars(self) or None)

    def __copy__(self) -> Credentials:
        return self

    @classmethod
    def of_password(cls, user: str, password: str) -> Credentials:
        """Return the credentials for a user name and password. A trailing newline in either is ignored. Raises BadUserFile."""
        for what, given in (("a user's name", user), ("a password", password)):
            if not isinstance(given, str):
                raise TypeError(f"{what} must be str, and not {type(given).__name__}")
        name = visible(user, "the user's name")
        if not name or ":" in name or not name.isprintable():
            # The name is not shown, because it may be user:password.
            raise BadUserFile("a user's name has no colon in it, and only printable characters; pass the password separately")
        both = f"{name}:{visible(password, 'the password')}".encode("utf-8", "surrogateescape")
        return cls(f"Basic {b64encode(both).decode()}")

    @classmethod
    def of_token(cls, token: str) -> Credentials:
        """Return the credentials for a token. Raises BadUserFile if it is invalid; the message does not include the token."""
        if not isinstance(token, str):
            raise TypeError(f"a token must be str, and not {type(token).__name__}")
        text = visible(token, "the token").strip()
        if is_in_quotes(text):
            raise BadUserFile("the token is in quotation marks: remove them")
        if not _TOKEN.fullmatch(text):
            raise BadUserFile("a token is printable ASCII characters without spaces and colons; `hraft users token` makes one")
        return cls(f"Bearer {text}")

    @classmethod
    def from_environment(cls) -> Credentials | None:
        """Return the credentials from the environment variables, or None if there are none. Raises BadUserFile.

        The first of these that is set is used:

        1. HRAFT_TOKEN
        2. HRAFT_USER with HRAFT_PASSWORD
        3. HRAFT_USER with HRAFT_PASSWORD_FILE
        4. HRAFT_TOKEN_FILE
        """
        token, user, password = (os.environ.get(f"HRAFT_{name}") for name in ("TOKEN", "USER", "PASSWORD"))
        password_file, token_file = (os.environ.get(f"HRAFT_{name}_FILE") or "-" for name in ("PASSWORD", "TOKEN"))
        if token:
            return cls.of_token(token)
        if user and password:
            return cls.of_password(user, password)
        # Ignore the file name `-`, which means stdin to the `hraft` command. A program that the command has started may inherit
        # the variable, and this library must not read that program's stdin.
        if user and password_file != "-":
            return cls._of_password_file(user, password_file, "HRAFT_PASSWORD_FILE")
        return read_credentials(token_file, "HRAFT_TOKEN_FILE") if token_file != "-" else None

    @classmethod
    def _of_password_file(cls, user: str, path: str, option: str) -> Credentials:
        """Return the credentials for a user whose password is in the file `path`. Raises BadUserFile.

        `option` is the name of the option or environment variable that specified the path. It is used in error messages.
        """
        return cls.of_password(user, read_secret(path, option))._remember_file(path, user)

    def _remember_file(self, path: str, user: str | None = None) -> Credentials:
        """Record the file that these credentials were read from, for `_read_again`, and return `self`.

        Pass `user` if the file contains only the password. Stdin and the paths in `_DESCRIPTORS` are not recorded.
        """
        if path != "-" and not path.startswith(_DESCRIPTORS):
            # Symlinks are not resolved, because Kubernetes updates a secret by replacing a symlink.
            vars(self)["_file"] = path if os.path.isabs(path) else os.path.join(os.getcwd(), path), user
        return self

    def _read_again(self) -> Credentials:
        """Reread the credentials file, and return its current credentials. Return `self` if there is no valid file."""
        path, user = vars(self).get("_file", ("", None))
        if os.path.isfile(path):  # Only reread a regular file: opening a named pipe would block.
            with suppress(BadUserFile):
                return read_credentials(path) if user is None else self._of_password_file(user, path, "")
        return self

    @property
    def _doubt(self) -> str:
        """A hint at a likely mistake in these credentials, to show if a node rejects them. Empty if nothing looks wrong.

        A hint does not prove that the credentials are wrong.
        """
        scheme, _, value = self.authorization.partition(" ")
        if scheme == "Bearer":
            is_damaged = value.startswith("hraft_") and not _OWN_TOKEN.fullmatch(value)
            return "the token is incomplete, or has additional characters" if is_damaged else ""
        try:
            password = b64decode(value).partition(b":")[2].decode()
        except ValueError:
            return "the password is not UTF-8 text: save it as UTF-8"
        return "the password is in quotation marks, which count as a part of it" if is_in_quotes(password) else ""


def read_credentials(path: str, option: str = "the file with the credentials") -> Credentials:
    """Read credentials from a file whose first line is `user:password` or a token.

    If it is a regular file, a client rereads it when a node rejects the credentials. This does not apply to stdin, or to paths
    under `/dev/fd/` and `/proc/`.

    `option` names the file in the error message if it cannot be read. For example, pass the name of your command-line option.

    Raises BadUserFile if the file is unreadable or invalid, or if other users may read or write it. Read access for the file's
    group is allowed.
    """
    line = read_secret(path, option)
    if is_in_quotes(line):
        raise BadUserFile(f"{path}: its first line is in quotation marks: remove them")
    user, colon, password = line.partition(":")
    credentials = Credentials.of_password(user, password) if colon else Credentials.of_token(line)
    return credentials._remember_file(os.fspath(path))
