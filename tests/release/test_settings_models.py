"""10,000 of the examples in tests/long/test_settings_models.py."""

import pytest
from hypothesis import HealthCheck, event, given, seed, settings

from tests.support.drawn_models import judge, models


@pytest.mark.timeout(1500)
@pytest.mark.parametrize("number", range(10))
def test_a_key_changes_the_value_as_in_the_library_or_is_named(number):
    @seed(number)
    @settings(max_examples=1000, suppress_health_check=list(HealthCheck))
    @given(models())
    def check(model):
        event("with messages" if judge(*model)[1] else "without messages")

    check()
