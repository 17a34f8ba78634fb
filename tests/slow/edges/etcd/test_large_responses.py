"""The slow tests that belong to tests/etcd/test_large_responses.py."""

from __future__ import annotations

import tracemalloc

import pytest

from hraft.etcd import messages as m
from hraft.kv.commands import Set
from tests.etcd.large_responses_cases import ALL, gateway_call, grpc_call, served, transaction

#: The fixtures that pytest must find in this module.
__all__ = ["served"]


VALUE_BYTES, VALUES_COUNT = 200_000, 40


@pytest.mark.parametrize("door", ["grpc", "gateway"])
@pytest.mark.parametrize(
    ("method", "message"),
    [
        ("Range", ALL),
        ("Txn", m.TxnRequest(success=[m.RequestOp(request_txn=transaction(ALL))])),
        ("Txn", transaction(*(m.RangeRequest(b"k/%d" % number) for number in range(VALUES_COUNT)))),
    ],
)
def test_no_turn_allocates_a_large_part_of_the_response(served, door, method, message):
    served.node.change(*(Set(b"k/%d" % number, b"x" * VALUE_BYTES) for number in range(VALUES_COUNT)))
    served.site.scheduler.long_work.slice_seconds = 0.0
    served.site.scheduler.spend(1.0)  # The request waits for a turn.
    client = grpc_call(served, f"KV/{method}", message)[0] if door == "grpc" else gateway_call(served, method.lower(), message)
    client.transport.is_slow_to_send, allocated = True, []
    tracemalloc.start()
    try:
        while not client.transport.is_full:
            tracemalloc.reset_peak()
            before_bytes = tracemalloc.get_traced_memory()[0]
            served.clock.turn()
            allocated.append(tracemalloc.get_traced_memory()[1] - before_bytes)
            assert len(allocated) < 10_000
    finally:
        tracemalloc.stop()
    assert max(allocated) < VALUE_BYTES * VALUES_COUNT / 3
    assert served.site.memory.used_bytes > VALUE_BYTES * VALUES_COUNT
