"""After a restore or a recovery on any nodes, one cluster serves. All cases would take half an hour, so this is a sample."""

import pytest

from tests.support.start_orders import cases_of_five, cases_of_three, judge, write_old_cluster


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return {count: write_old_cluster(tmp_path_factory.mktemp("old"), count) for count in (3, 5)}


@pytest.mark.parametrize("case", [*cases_of_three()[::47], *cases_of_five()[::13]], ids=str)
def test_one_cluster_serves(case, old, tmp_path):
    judge(case, old[len(case.directories)], tmp_path)
