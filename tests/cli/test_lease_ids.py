"""Lease ids on the command line."""

import pytest

from hraft.client.results import DeleteResult
from tests.cli.cli_doubles import DoubleClient, run


@pytest.mark.parametrize(("text", "is_warned"), [("0000000000000068", True), ("68", False)])
def test_an_id_that_looks_hexadecimal_gets_a_warning_and_is_still_decimal(text, is_warned):
    client = DoubleClient(revoke=DeleteResult(0, 3))
    result, _ = run(client, "lease", "revoke", text)
    assert (0, (68,), is_warned) == (result.exit_code, client.asked[0][1], "pass 104" in result.stderr)
