"""What test_key_files.py shares with its slow tests in tests/slow/edges/cli/store."""

from __future__ import annotations

import os
import shutil
import subprocess

import pytest

from hraft.cli.store.key_files.formats import file_in_parts, read_keys
from tests.support.requirements import require


def read(data, name, kind=None, warnings=None):
    """Return the keys of a file as text. Unless there is a list for them, warnings are failures."""
    found = read_keys(data, name, kind, pytest.fail if warnings is None else warnings.append)
    return {key.decode(): value for key, value in found.items()}


def write(pairs, kind):
    return b"".join(file_in_parts({key.encode(): value for key, value in pairs.items()}, kind, pytest.fail))


def sourced(shell, path, names):
    """Return the variables that a shell gets from a file."""
    require(shell, shutil.which(shell), f"on Debian: apt-get install {shell}")
    script = f'. ./{path.name}; printf "%s\\0" ' + " ".join(f'"${name}"' for name in names)
    done = subprocess.run([shell, "-ec", script], cwd=path.parent, env={"PATH": os.environ["PATH"]}, capture_output=True)
    assert (0, b"", [path]) == (done.returncode, done.stderr, list(path.parent.iterdir()))
    return dict(zip(names, done.stdout.split(b"\0")[:-1], strict=True))
