"""For models with any options of their libraries, a key changes a mirror as the same document changes the library's result."""

import pytest
from hypothesis import HealthCheck, event, given, settings

from tests.support.drawn_models import SIGNATURES, VALUES, judge, models


@pytest.mark.parametrize("signature", SIGNATURES)
def test_each_option_can_be_drawn(signature):
    assert [] == [name for name in SIGNATURES[signature] if name not in VALUES]


@pytest.mark.timeout(1200)  # It needs minutes of CPU time, and shares the processors with other tests.
def test_a_key_changes_the_value_as_in_the_library_or_is_named():
    counts = []

    @settings(max_examples=400, suppress_health_check=list(HealthCheck))
    @given(models())
    def check(model):
        counts.append(judge(*model))
        event("with messages" if counts[-1][1] else "the same" if counts[-1][0] else "nothing to set")

    check()
    same_count, named_count = map(sum, zip(*counts, strict=True))
    assert same_count > len(counts)
    assert named_count < same_count / 10  # A message must remain the exception.
