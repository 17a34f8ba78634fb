"""What one request costs the operating system, counted and not timed."""

import http.client
import re
from collections import Counter
from contextlib import closing

import pytest

from tests.support.processes import ProcessCluster
from tests.system.faults.requirements import needs_strace

pytestmark = [pytest.mark.integration, needs_strace]

REQUESTS_COUNT = 300
_TRACED = ("recvfrom", "sendto", "epoll_ctl", "pwrite64", "fdatasync")


def test_system_calls_of_a_request(cluster: ProcessCluster) -> None:
    """A read is received and sent. A write is also written and synced. The socket is not registered anew for each response.

    Starting the node, connecting and occasional saves need a few more calls.
    """
    counts = []
    for method, body in (("GET", None), ("POST", b'{"key":"value"}')):
        node = cluster.node()
        record = cluster.folder / f"{node.name}.strace"
        node.under = ("strace", "-D", "-qq", "-f", "-o", str(record), "-e", "trace=" + ",".join(_TRACED))
        node.start().wait_until_started()
        with closing(http.client.HTTPConnection("localhost", node.http_port, timeout=60.0)) as connection:
            for _ in range(REQUESTS_COUNT):
                connection.request(method, "/key/key", body)
                response = connection.getresponse()
                response.read()
                assert response.status == 200
        node.terminate()
        calls = Counter(re.findall(r"^\d+ +(\w+)\(", record.read_text("utf-8", "replace"), re.MULTILINE))
        counts.append([round(calls[name] / REQUESTS_COUNT) for name in _TRACED])
    assert counts == [[1, 1, 0, 0, 0], [1, 1, 0, 1, 1]]
