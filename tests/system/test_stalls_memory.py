"""Reads that wait for other reads hold almost no memory."""

import tracemalloc

import pytest

from hraft import limits
from hraft.kv.commands import Put
from tests.support.requirements import needs_linux
from tests.support.stalls.node import Node
from tests.support.stalls.table import record

pytestmark = [pytest.mark.integration, needs_linux]

READERS_COUNT = 1000
#: A connection and its request need about half of this.
READER_BYTES = 12_000


@pytest.fixture
def node():
    return Node(slowdown=1, counts_copies=False, has_users=False)


def bytes_per_waiting_reader(node, *request):
    """Send many equal requests, and return the memory of each one once they all wait."""
    tracemalloc.start()
    try:
        for _ in range(READERS_COUNT):
            node.send(*request)
        node.until(lambda: node.site.scheduler.long_work.jobs_count >= READERS_COUNT)
        return tracemalloc.get_traced_memory()[0] / READERS_COUNT
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("query", ["key=k/7&limit=1", "prefix=k/7&limit=1", "key=unrecorded"])
def test_readers_of_the_history(node, query):
    record(node, ["k/"])
    node.put(Put(b"k/%d" % number, b"v") for number in range(5000))
    assert bytes_per_waiting_reader(node, "GET", f"/v1/history?{query}") < READER_BYTES


@pytest.mark.parametrize("request_line", ["GET /v1/locks", "GET /v1/leases?limit=10000", "POST /v3/lease/leases"])
def test_readers_of_all_leases(node, request_line):
    node.put(Put(b"k/%d" % lease, b"v", lease=lease) for lease in node.grant(3000))
    node.put([Put(b"without a lease", b"v")])
    assert bytes_per_waiting_reader(node, *request_line.split()) < READER_BYTES


def test_readers_of_locks_that_share_a_lease(node):
    [lease] = node.grant(1)
    node.put(Put(b"k/%d/%x" % (number, lease), b"", lease=lease) for number in range(5000))
    assert bytes_per_waiting_reader(node, "GET", "/v1/locks?limit=1") < READER_BYTES


def test_readers_of_a_large_page_in_columns_get_it_one_after_the_other(node):
    """Otherwise each of them would hold a copy of the values at the same time."""
    node.put(Put(b"k/%d" % number, b"v" * 100_000) for number in range(5))
    request = "GET", "/v1/kv?prefix=k/", b"", f"Accept: {limits.COLUMNS_TYPE}"
    assert bytes_per_waiting_reader(node, *request) < READER_BYTES
