"""Lease ids on the command line."""

import pytest

from hraft.client.results import DeleteResult
from tests.cli.cli_doubles import DoubleClient, run


@pytest.mark.parametrize(("text", "is_warned"), [("0000000000000068", True), ("68", False)])
def test_an_id_that_looks_hexadecimal_gets_a_warning_and_is_still_decimal(text, is_warned):
    client = DoubleClient(revoke=DeleteResult(0, 3))
    result, _ = run(client, "lease", "revoke", text)
    assert (0, (68,), is_warned) == (result.exit_code, client.asked[0][1], "pass 104" in result.stderr)


@pytest.mark.parametrize("text", ["694d77aa9e38260f", "abc", "0", "", "f" * 5000], ids=range(5))
def test_the_error_for_an_invalid_id_states_that_ids_are_decimal(text):
    result, _ = run(DoubleClient(), "put", "a", "1", f"--lease={text}")
    assert 2 == result.exit_code
    assert "decimal" in result.stderr


def test_the_error_for_an_id_from_etcdctl_shows_the_decimal_id():
    result, _ = run(DoubleClient(), "lease", "revoke", "00000000000000ff")
    assert "pass 255" in result.stderr
