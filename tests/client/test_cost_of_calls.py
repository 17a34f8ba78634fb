"""What each public call costs, alone and with a few contenders. tests/client/test_cost_in_a_crowd.py has a hundred."""

import inspect

import pytest

from hraft import LeaderElection, Lease, Lock, Mirror
from hraft.client.client import Client
from tests.support.call_costs import (
    ROWS,
    cost,
)

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", ROWS)
def test_the_cost_does_not_grow_with_the_contenders(name):
    row = ROWS[name]
    assert (row.requests_count, row.entries_count) == cost(row, 1)
    assert (row.requests_count + row.waiting_count, row.entries_count) == cost(row, 5)


def test_each_public_call_has_a_row():
    """These are all methods of the client, and the coroutines of the objects that it returns."""
    calls = {
        f"{kind.__name__}.{name}"
        for kind in (Client, Lease, Lock, LeaderElection, Mirror)
        for name in dir(kind)
        if not name.startswith("_")
        and inspect.isfunction(found := inspect.getattr_static(kind, name))
        and (kind is Client or inspect.iscoroutinefunction(found))
    }
    assert len(calls) > 40
    missing = calls - {name.split()[0] for name in ROWS}
    assert set() == missing, "add a row for each of these calls to ROWS in tests/support/call_costs.py"
