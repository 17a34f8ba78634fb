"""10,000 of the examples in tests/client/mirrors/test_settings_models.py."""

import pytest

from tests.support.drawn_models import check_models


@pytest.mark.timeout(1500)
@pytest.mark.parametrize("number", range(10))
def test_a_key_changes_the_value_as_in_the_library_or_is_named(number):
    check_models(1000, number)
