"""pytest skips a file without importing it only if `-m` can select none of its tests."""

import pytest

from tests.support.marked_files import is_ruled_out

FAST = "def test_it(): ...\n"
LONG = "pytestmark = pytest.mark.long\n"
EDGE = "pytestmark = [\n    needs_linux,\n    pytest.mark.integration,\n    pytest.mark.edge,\n]\n"
ONE_LONG_TEST = "pytestmark = needs_linux\n@pytest.mark.long\ndef test_it(): ...\n"


@pytest.mark.parametrize(
    ("source", "expression"),
    [(LONG, "not long"), (LONG, "slow"), (LONG, "edge"), (EDGE, "edge and not integration"), (FAST, "long")],
    ids=["excluded", "not slow", "another mark", "several lines", "no mark"],
)
def test_a_file_without_selected_tests_is_skipped(source, expression):
    assert is_ruled_out(source, expression)


@pytest.mark.parametrize("expression", ["", "long", "not long_only", "not long or scenario", "slow or long", "not (", "not edge"])
def test_a_file_whose_tests_may_be_selected_is_imported(expression):
    assert not is_ruled_out(LONG, expression)


@pytest.mark.parametrize("expression", ["long", "not long", "slow"])
def test_the_mark_of_one_test_does_not_hide_its_file(expression):
    assert not is_ruled_out(ONE_LONG_TEST, expression)
