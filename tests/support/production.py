"""A pytest plugin: `--production` runs the tests that need only some running node against a cluster like production's.

These are the tests with the fixture `hraft_node` or a fixture of real_node.py. All other tests are deselected, and so are tests
with the mark `not_in_production`. production_cluster.py describes the cluster.
"""

import pytest

REPLACED_FIXTURES = {"hraft_node", "node_replacement"}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--production", action="store_true", help="test against a cluster with host names, TLS, users and a past")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--production"):
        # The fixtures of a later plugin override those of an earlier plugin.
        config.pluginmanager.import_plugin("tests.support.production_fixtures")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    is_production = config.getoption("--production")
    selected, deselected = [], []
    for item in items:
        (selected if _is_selected(item, is_production) else deselected).append(item)
    if deselected:
        config.hook.pytest_deselected(items=deselected)
        items[:] = selected


def _is_selected(item: pytest.Function, is_production: bool) -> bool:
    exclusion = item.get_closest_marker("not_in_production")
    if exclusion and not exclusion.kwargs.get("reason"):
        raise pytest.UsageError(f'{item.nodeid}: the mark not_in_production needs reason="..."')
    if not is_production:
        return not item.get_closest_marker("only_in_production")
    return not exclusion and not REPLACED_FIXTURES.isdisjoint(item.fixturenames)


@pytest.fixture(scope="module")
def node_replacement() -> None:
    """The cluster that takes the place of the node of real_node.py. Without `--production`, there is none."""
