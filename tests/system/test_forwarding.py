"""Writes at a real follower whose results are together much larger than the queue between two nodes."""

from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.processes import PATIENT, ProcessCluster

pytestmark = pytest.mark.integration

VALUE = b64encode(b"v" * 1_000_000).decode()
CREATE_OR_READ = {
    "compare": [{"key": "ZG9j", "target": "CREATE", "create_revision": "0"}],
    "success": [{"request_put": {"key": "ZG9j"}}],
    "failure": [{"request_range": {"key": "ZG9j"}}],
}


def test_each_write_gets_its_large_result(cluster: ProcessCluster) -> None:
    cluster.start(2, *PATIENT)
    leader, [follower] = cluster.leader_and_followers()
    assert 200 == leader.ask("POST", "/v3/kv/put", {"key": "ZG9j", "value": VALUE}).status

    def has_result(_: int) -> bool:
        return VALUE.encode() in follower.ask("POST", "/v3/kv/txn", CREATE_OR_READ).body

    with ThreadPoolExecutor(40) as threads:
        assert 40 == sum(threads.map(has_result, range(40)))
