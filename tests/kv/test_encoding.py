"""Which spelling bytes have in JSON."""

import pytest
from msgspec import UNSET

from hraft import limits
from hraft.kv.commands import Set, decode_command, encode_command
from hraft.kv.encoding import split


@pytest.mark.parametrize("value", [b"\0", b"\x1b[0m", b"\0\n" * 3, b'"{}\\\n'])
def test_long_values_do_not_grow_sixfold(value: bytes) -> None:
    """With JSON escapes, 1 MiB of NUL bytes would be an entry of 6 MiB, which can block the nodes and depose the leader."""
    command = Set(b"key", value * (limits.REQUEST_BODY_BYTES // len(value)))
    line = encode_command(command)
    assert len(line) < 2.3 * limits.REQUEST_BODY_BYTES
    assert decode_command(line) == command


def test_text_stays_text() -> None:
    """Logs and answers stay readable: line ends and quotes have short escapes, and short values are always texts."""
    for value in (b"\n" * 5000, b'{"a": "b"}\r\n' * 500, "é".encode() * 5000, b"\0" * limits.KEY_BYTES, b"\0" + b"x" * 5000):
        text, base64 = split(value)
        assert (text, base64) == (value.decode(), UNSET)
