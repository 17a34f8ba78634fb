"""The fixtures that production.py loads for a run with `--production`."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.production import REPLACED_FIXTURES
from tests.support.production_cluster import ProductionCluster, Provisions


@pytest.fixture(scope="session")
def provisions(tmp_path_factory: pytest.TempPathFactory) -> Provisions:
    return Provisions(tmp_path_factory.mktemp("provisions"))


@pytest.fixture
def hraft_node(provisions: Provisions, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProductionCluster]:
    yield from _serve(provisions, tmp_path_factory.mktemp("cluster"))


@pytest.fixture(scope="module")
def node_replacement(provisions: Provisions, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProductionCluster]:
    yield from _serve(provisions, tmp_path_factory.mktemp("cluster"))


@pytest.fixture(autouse=True)
def admin_login(request: pytest.FixtureRequest, provisions: Provisions, monkeypatch: pytest.MonkeyPatch) -> None:
    """Log in as an admin in a test with the mark `as_admin`."""
    if request.node.get_closest_marker("as_admin"):
        # The fixture of the cluster must set its variables first.
        for name in REPLACED_FIXTURES.intersection(request.fixturenames):
            request.getfixturevalue(name)
        monkeypatch.setenv("HRAFT_TOKEN_FILE", str(provisions.admin_token))


def _serve(provisions: Provisions, folder: Path) -> Iterator[ProductionCluster]:
    """Run a cluster, with the environment variables that lead clients to it."""
    cluster = ProductionCluster(provisions, folder)
    try:
        cluster.restore()
        with pytest.MonkeyPatch.context() as patch:
            for name in [each for each in os.environ if each.startswith("HRAFT_")]:
                patch.delenv(name)
            for name, value in cluster.client_variables().items():
                patch.setenv(name, value)
            yield cluster
    finally:
        cluster.close()
