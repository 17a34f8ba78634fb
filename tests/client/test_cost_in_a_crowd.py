"""What the calls of the client cost in a crowd."""

import pytest

from tests.support.call_costs import ROWS, cost

pytestmark = pytest.mark.long


@pytest.mark.parametrize("name", ROWS)
def test_the_cost_does_not_grow_with_the_contenders(name):
    """Waiting has a price, which is the same behind 19 other clients and behind 99."""
    row = ROWS[name]
    for contenders_count in (20, 100) if row.waiting_count else (100,):
        assert (row.requests_count + row.waiting_count, row.entries_count) == cost(row, contenders_count)
