"""Many more of the examples in tests/client/mirrors/test_settings_files.py."""

from importlib.util import find_spec

import pytest
from hypothesis import given, settings

from tests.support.requirements import require

require("pydantic_settings", find_spec("pydantic_settings"), 'pip install -e ".[integration]"')

from tests.support.drawn_settings import check_files, check_overrides, overridden_documents  # noqa: E402


@pytest.mark.timeout(1500)
@pytest.mark.parametrize("number", range(10))
def test_a_file_gives_the_same_instance_or_a_message(number):
    check_files(2000, number)


@pytest.mark.timeout(1500)
@settings(max_examples=2000)
@given(overridden_documents())
def test_a_key_overrides_one_value_of_a_json_key_at_any_depth(example):
    check_overrides(*example)
