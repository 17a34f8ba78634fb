"""The files that `hraft lab` and `hraft study` read."""

import click
import pytest

from hraft.cli.learning.files import read_text

LIMIT_BYTES = 1024 * 1024


def test_a_file_may_have_at_most_one_mebibyte(tmp_path):
    path = tmp_path / "steps.txt"
    path.write_bytes(b"#" * LIMIT_BYTES)
    assert LIMIT_BYTES == len(read_text(str(path)))
    path.write_bytes(b"#" * (LIMIT_BYTES + 1))
    with pytest.raises(click.UsageError, match="at most 1 MiB"):
        read_text(str(path))
