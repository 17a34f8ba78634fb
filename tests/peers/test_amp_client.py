"""The example of docs/internals/wire-format.md: Twisted's own AMP client calls a real node."""

import re

import pytest
import pytest_twisted
from twisted.internet import reactor, tcp
from twisted.internet.task import deferLater
from twisted.protocols import amp

from tests.support.paths import ROOT

pytestmark = pytest.mark.integration

PAGE = ROOT / "docs" / "internals" / "wire-format.md"
[EXAMPLE] = re.findall(r"```python\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)


@pytest.fixture
def node(cluster):
    [started] = cluster.start(1)
    return started


@pytest_twisted.ensureDeferred
async def test_an_unchanged_amp_client_talks_to_a_node(node):
    """The example imports nothing of hraft."""
    example = {}
    exec(EXAMPLE, example)
    host, port = node.raft_address.rsplit(":", 1)
    cluster_id = node.ask("GET", "/v1/cluster").json()["cluster_id"]

    before = await example["read_index"](reactor, host, int(port), cluster_id)
    node.set("key", "value")
    assert before + 1 == await example["read_index"](reactor, host, int(port), cluster_id)

    with pytest.raises(amp.UnknownRemoteError, match="does not belong to cluster 'another'"):
        await example["read_index"](reactor, host, int(port), "another")
    while any(isinstance(each, tcp.Client) for each in (*reactor.getReaders(), *reactor.getWriters())):
        await deferLater(reactor, 0)
    node.terminate()
    assert "Traceback" not in node.log()
