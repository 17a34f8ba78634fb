"""Fixtures: one node in a process of its own for each test module, and a blocking client of that node."""

import pytest

from hraft import BlockingClient
from hraft.testing import NodeProcess


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = NodeProcess(tmp_path_factory.mktemp("hraft") / "node")
    try:
        node.start()
        yield node
    finally:
        node.kill()


@pytest.fixture
def client(node, may_block):
    with BlockingClient(node.url) as client:
        yield client
