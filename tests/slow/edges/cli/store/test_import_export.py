"""The slow tests that belong to tests/cli/store/test_import_export.py."""

from __future__ import annotations

import json
import signal

import pytest

from hraft.client.errors import OutcomeUnknown, Refused, Unavailable
from tests.cli.store.import_doubles import Node, numbered
from tests.cli.store.import_export_cases import COMPARISONS_COUNT


@pytest.mark.parametrize(
    ("number", "error", "code", "message"),
    [
        (1, Unavailable("down"), 3, "hraft: down"),
        (1, OutcomeUnknown("lost"), 4, "0 of 200 keys were written, and 64 more may have been; run"),
        (3, Unavailable("down"), 4, "128 of 200 keys were written; run the command again to write the rest. The next request"),
        (3, Refused("full", "quota_exceeded"), 4, "128 of 200 keys were written; run"),
        (4, SystemExit(128 + signal.SIGTERM), 143, "192 of 200 keys were written, and 8 more may have been"),
        (2, KeyboardInterrupt(), 130, "64 of 200 keys were written"),
    ],
)
def test_an_import_that_is_cut_off(number, error, code, message) -> None:
    """The exit code says that nothing was done only if that is true. Repeating the command completes it."""
    node = Node("writer")
    node.before = {3 + COMPARISONS_COUNT + number: error}  # Two requests read the sizes of the values, and one finds tables.
    result, _ = node.imports(numbered(200))
    assert (code, 64 * (number - 1)) == (result.exit_code, node.count("p/"))
    assert message in result.stderr
    node.before = {}
    assert 64 * (number - 1) == json.loads(node.imports(numbered(200), is_json=True)[1])["unchanged"]
