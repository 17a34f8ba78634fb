"""The slow tests that belong to tests/http/test_endings.py."""

from __future__ import annotations

import pytest

from tests.http.endings_cases import COUNT, TURN_SECONDS, grpc_watches, serve


@pytest.mark.parametrize("end", ["drained", "end_streams"])
def test_a_stop_or_a_removal(end):
    served = serve()
    clients = [served.connect() for _ in range(COUNT)]
    grpc = [grpc_watches(served, COUNT), *(grpc_watches(served, 1) for _ in range(30))]
    served.clock.advance(1)
    assert max(served.clock.turns(getattr(served.site, end))) < 2 * TURN_SECONDS
    assert all(each.client.is_closed for each in grpc)
    assert {client.is_closed for client in clients} == {end == "drained"}
