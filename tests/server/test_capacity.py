"""The limits that a node derives from its memory and its open files."""

import re

import pytest
from twisted.logger import capturedLogs, formatEvent

from hraft.node.interface import SnapshotPolicy
from hraft.server.capacity import connections_limit, snapshot_policy, store_quota
from hraft.server.options import parse_options
from hraft.server.process.memory_limit import MemoryShares
from tests.support.requirements import needs_posix

MIB = 1024 * 1024


@needs_posix
@pytest.mark.parametrize(("files_count", "is_warned"), [(1023, True), (1024, False)])
def test_a_node_warns_if_it_may_open_few_files(files_count, is_warned):
    with capturedLogs() as events:
        connections_count = connections_limit(MemoryShares(1024 * MIB), files_count)
    assert is_warned == any("ulimit -n" in event["log_format"] for event in events)
    assert connections_count < files_count


def test_the_log_is_kept_shorter_if_the_memory_is_small():
    memory = MemoryShares(256 * MIB)
    policy = snapshot_policy(memory, SnapshotPolicy(log_bytes=1024 * MIB, kept_bytes=1024 * MIB))
    assert memory.log_bytes == policy.log_bytes
    assert policy.kept_bytes < policy.log_bytes


@pytest.mark.parametrize(
    ("options", "size_mib", "advice"), [((), 173, []), ((), 174, [218]), ((), 200, [251]), (("--quota-mib", "100"), 200, [])]
)
def test_only_a_store_that_fills_the_default_quota_gets_a_value_for_the_option(options, size_mib, advice):
    """The value leaves the store below the 80 % from which alerts fire."""
    with capturedLogs() as events:
        store_quota(MemoryShares(1024 * MIB), parse_options([*options, "data"]).quota_bytes, "n").when_replayed(size_mib * MIB)
    assert advice == [int(value) for event in events for value in re.findall(r"--quota-mib (\d+)", formatEvent(event))]
