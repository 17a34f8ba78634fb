"""Files, pipes and sockets of the program, with the numbers that the client's connections have had."""

import os
import socket
from contextlib import suppress
from pathlib import Path

CHANNELS_COUNT = 8


def _open(kind: str, path: Path) -> tuple[int, int]:
    """Return a descriptor for writing, and one that reads what was written."""
    if kind == "files":
        return os.open(path, os.O_WRONLY | os.O_CREAT), os.open(path, os.O_RDONLY)
    if kind == "pipes":
        reader, writer = os.pipe()
        return writer, reader
    first, second = socket.socketpair()
    return first.detach(), second.detach()


class OwnFiles:
    def __init__(self, kind: str, stem: Path) -> None:
        self._routes = [_open(kind, stem.with_suffix(f".{number}")) for number in range(CHANNELS_COUNT)]
        if kind == "sockets":
            self._routes += [(reader, writer) for writer, reader in self._routes]
        self._identities = {number: os.fstat(number) for route in self._routes for number in route}
        self._written = b""

    def _check_identities(self) -> None:
        for number, identity in self._identities.items():
            try:
                is_same = os.path.samestat(identity, os.fstat(number))
            except OSError:
                raise AssertionError("a descriptor of the program was closed") from None
            assert is_same, "a descriptor of the program was replaced"
            assert os.get_blocking(number), "a descriptor of the program was made non-blocking"

    def write(self) -> None:
        """Write a line to each. It stays unread until `check`, so a wrong reader can take it."""
        self._check_identities()
        line = b"a line of the program\n"
        self._written += line
        for writer, _ in self._routes:
            try:
                os.write(writer, line)
            except OSError as error:
                raise AssertionError(f"the program cannot write to its descriptor: {error}") from None

    def check(self) -> None:
        self.write()
        for _, reader in self._routes:
            os.set_blocking(reader, False)
            arrived = b""
            with suppress(BlockingIOError):
                arrived = os.read(reader, 65536)
            assert self._written == arrived, f"the program has read other bytes than it wrote: {arrived[:80]!r}"
