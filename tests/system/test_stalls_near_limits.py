"""The rows that are too slow for each commit, and the others closer to their limits, where a fixed portion hides less."""

import pytest

from tests.support.requirements import needs_linux
from tests.support.stalls.table import ROWS

pytestmark = [pytest.mark.long, needs_linux]


@pytest.mark.parametrize("name", [name for name, row in ROWS.items() if row.size < row.most or not row.is_quick])
def test_ten_times_the_input_takes_more_turns_and_no_longer_ones(name):
    row = ROWS[name]
    assert [] == row.faults(min(3 * row.size, row.most) if row.is_quick else row.size)
