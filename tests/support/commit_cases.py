"""Decides which cases of the slow tests a commit runs. The other cases get the mark `long_only`, and `.ci/run long` runs them."""

import pytest

#: The marks of slow tests. A commit runs no test with the mark `long`.
SLOW_MARKS = {"slow", "edge", "integration"}
#: A commit runs all cases of these tests, because they cover disk faults, split brain and the data of earlier releases.
ALL_CASES = (
    "tests/storage/",
    "tests/node/test_capacity.py",
    "tests/node/test_service_contradiction.py",
    "tests/node/test_service_disk_faults.py",
    "tests/cli/test_broken_streams.py::test_a_full_disk",
    "tests/system/faults/",
    "tests/simulation/checks/test_disk_check.py",
    "tests/node/test_scenarios_disks.py",
    "tests/server/cluster/test_start_orders.py",
    "tests/system/upgrades/test_data.py",
    "tests/system/upgrades/test_exports_of_backups.py",
    "tests/system/upgrades/test_store_releases.py",
)
#: A commit runs none of these slow tests, because a fault in the lab cannot harm a cluster.
NO_CASES = ("tests/lab/",)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Leave the last case of each slow test to the commit. In a test of upgrades, the last case has the newest release."""
    slow_items = [item for item in items if any(mark.name in SLOW_MARKS for mark in item.iter_markers())]
    last_cases = {_test_of(item): item for item in slow_items}
    for item in slow_items:
        if item.nodeid.startswith(ALL_CASES):
            continue
        if item.nodeid.startswith(NO_CASES) or item is not last_cases[_test_of(item)]:
            item.add_marker("long_only")


def _test_of(item: pytest.Item) -> str:
    """Return the id of a test without the parameters of the case."""
    return item.nodeid.partition("[")[0]
