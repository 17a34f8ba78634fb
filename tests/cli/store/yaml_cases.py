"""What test_yaml.py shares with its slow tests in tests/slow/edges/cli/store."""

import pytest

from hraft.cli.store.key_files.formats import read_keys


def read(text, name="a.yaml", warn=pytest.fail, encoding="utf-8"):
    return {key: (type(value), value) for key, value in read_keys(text.encode(encoding), name, None, warn).items()}
