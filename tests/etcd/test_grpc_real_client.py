"""A real gRPC client that keeps its connection to a real follower."""

import subprocess
import sys

import pytest

from hraft.http.http2 import CONNECTION_WINDOW_BYTES
from tests.support.processes import ProcessCluster
from tests.support.requirements import needs_library

pytestmark = [pytest.mark.long, needs_library("aetcd")]

#: In a process of its own, because the threads of gRPC would disturb later tests that fork.
CALLS = """
import asyncio, sys
import aetcd

async def main(port, count):
    async with aetcd.Client("127.0.0.1", port, timeout=60) as client:
        for number in range(count):
            value = b"%010d" % number * 1_000
            cancelled = asyncio.ensure_future(client.put(b"cancelled", value))
            await client.put(b"key", value)
            cancelled.cancel()
            await asyncio.wait([cancelled])
            assert value == (await client.get(b"key", serializable=True)).value

asyncio.run(main(*map(int, sys.argv[1:])))
"""


def test_one_connection_carries_many_windows(cluster: ProcessCluster) -> None:
    """Calls that are answered, and calls that are cancelled, one after the other."""
    cluster.start(2)
    [node] = cluster.followers()
    count = 4 * CONNECTION_WINDOW_BYTES // 10_000
    done = subprocess.run([sys.executable, "-c", CALLS, str(node.http_port), str(count)], capture_output=True, text=True)
    assert 0 == done.returncode, done.stderr
