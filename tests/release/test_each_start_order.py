"""The cases of the test oracle for split brain that tests/server/cluster/test_each_start_order.py leaves out."""

import pytest

from tests.support.start_orders import all_cases, check, write_old_cluster


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return {count: write_old_cluster(tmp_path_factory.mktemp("old"), count) for count in (1, 3, 5)}


@pytest.mark.parametrize("case", [case for place, case in enumerate(all_cases()) if place % 9], ids=str)
def test_no_history_is_replaced(case, old, tmp_path):
    check(case, old[case.old_count], tmp_path)
