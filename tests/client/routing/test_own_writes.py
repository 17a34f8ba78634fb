"""`OwnWrites` is cheap with one cluster, and loses no write if another thread interrupts it at any line."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from itertools import count, permutations
from types import FrameType
from typing import Any

import pytest

from hraft.client.routing import own_writes
from hraft.client.routing.own_writes import OwnWrites
from hraft.client.wire.messages import Request, Response
from tests.client.routing.caller_own_writes_cases import OLD, RECOVERED, RESTORED, UNRELATED

PUT = Request("PUT", "/v1/kv/name", is_write=True)


def record(writes: OwnWrites, revision: int, cluster: str) -> None:
    writes.record(PUT, Response("http://node1", 200, {"x-hraft-cluster": cluster, "x-hraft-revision": str(revision)}))


def is_interrupted(work: Callable[[], object], lines_count: int, interruption: Callable[[], object]) -> bool:
    """Run `work`, and call `interruption` after `lines_count` lines. Return False if `work` has ended before that."""
    lines = count()

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        if event == "line" and next(lines) == lines_count:
            interruption()
        return trace

    earlier = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(earlier)
    return next(lines) > lines_count


def test_a_client_of_one_cluster_compares_no_cluster_ids(monkeypatch: pytest.MonkeyPatch) -> None:
    comparisons: list[object] = []
    monkeypatch.setattr(own_writes, "has_same_ids", lambda *clusters: comparisons.append(clusters))
    writes = OwnWrites()
    for revision in range(1, 4):
        assert OLD == writes.safe_cluster(OLD)
        record(writes, revision, OLD)
    assert [] == comparisons
    assert 1 == len(writes._writes)


@pytest.mark.parametrize("other_cluster", [OLD, RECOVERED, UNRELATED])
def test_concurrent_writes_leave_the_newest_write_of_each_group(other_cluster: str) -> None:
    for own_revision, other_revision in permutations((2, 3)):
        own, other = (own_revision, OLD), (other_revision, other_cluster)
        for first, second in permutations((own, other)):
            for lines_count in count():
                writes = OwnWrites()
                record(writes, 1, OLD)
                if not is_interrupted(partial(record, writes, *first), lines_count, partial(record, writes, *second)):
                    break
                is_unrelated = other_cluster == UNRELATED
                assert (own if is_unrelated else max(own, other)) == writes.missing_in(RESTORED)
                assert ({own, other} if is_unrelated else {max(own, other)}) == writes._writes
