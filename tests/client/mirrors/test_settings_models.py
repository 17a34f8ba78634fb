"""For models with any options of their libraries, a key changes a mirror as the same document changes the library's result."""

import pytest

from tests.support.drawn_models import SIGNATURES, VALUES, check_models

pytestmark = pytest.mark.long


@pytest.mark.parametrize("signature", SIGNATURES)
def test_each_option_can_be_drawn(signature):
    assert [] == [name for name in SIGNATURES[signature] if name not in VALUES]


@pytest.mark.timeout(1200)  # It needs minutes of CPU time, and shares the processors with other tests.
def test_a_key_changes_the_value_as_in_the_library_or_is_named():
    check_models(400)
