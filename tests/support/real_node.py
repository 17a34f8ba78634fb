"""Fixtures: one node in a process of its own for each test module, its URL, and a blocking client of that node.

With `--production`, a cluster like production's takes the place of the node: see production.py.
"""

import pytest

from hraft import BlockingClient
from hraft.testing import NodeProcess


@pytest.fixture(scope="module")
def node(tmp_path_factory, node_replacement):
    if node_replacement is not None:
        yield node_replacement
        return
    node = NodeProcess(tmp_path_factory.mktemp("hraft") / "node")
    try:
        node.start()
        yield node
    finally:
        node.kill()


@pytest.fixture(scope="module")
def endpoint(node):
    return node.url


@pytest.fixture
def client(node, may_block):
    with BlockingClient(node.url) as client:
        yield client
