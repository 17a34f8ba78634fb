"""`hraft top` adds up what the nodes have counted."""

import json
import subprocess
import sys
from types import SimpleNamespace
from typing import Any

import pytest

from hraft.client.errors import Unavailable
from tests.cli.cli_doubles import DoubleCaller, run


def use(name: str, count: int, total_ms: float, longest_ms: float) -> dict[str, Any]:
    return {"name": name, "count": count, "total_ms": total_ms, "longest_ms": longest_ms}


def counted(count: int, longest_ms: float) -> dict[str, Any]:
    """The response of one node."""
    slow = {"ms": longest_ms, "method": "GET", "path": "/v1/kv/\x1b]a", "client": "ada 192.0.2.1", "status": 200}
    uses = [use("ada 192.0.2.1", count, count * 2.0, longest_ms)]
    return {"seconds": 2, "count": count, "clients": uses, "routes": [], "prefixes": [], "slowest": [slow]}


class ThreeNodes:
    """A cluster in which the third node does not respond."""

    _caller = DoubleCaller()

    async def cluster(self) -> Any:
        return SimpleNamespace(members=[SimpleNamespace(node_id=f"n{each}", http_address=f"h{each}:1") for each in (1, 2, 3)])

    async def ask(self, method: str, path: str, query: Any, *, endpoint: str) -> Any:
        if endpoint == "http://h3:1":
            raise Unavailable("h3: no response")
        return SimpleNamespace(body=json.dumps(counted(10, 5.0) if endpoint == "http://h1:1" else counted(2, 7.0)).encode())


def test_the_sum_of_all_nodes() -> None:
    """A client that uses two nodes is one row. A node that does not respond is named."""
    _, out = run(ThreeNodes(), "top", "--count", "1", is_json=True)
    found = json.loads(out)
    assert (2, ["n3"]) == (found["nodes"], found["silent"])
    assert [use("ada 192.0.2.1", 12, 24.0, 7.0)] == found["clients"]
    assert [7.0, 5.0] == [slow["ms"] for slow in found["slowest"]]


def test_rows_do_not_control_the_terminal() -> None:
    """Paths are sent by clients, and must not control the terminal."""
    _, out = run(ThreeNodes(), "top", "--count", "1", "--rows", "1")
    assert [
        "client\tada 192.0.2.1\t6.0\t2.0 ms\t7.0 ms",
        "slow\tGET /v1/kv/\\x1b]a by ada 192.0.2.1: 200\t\t\t7.0 ms",
    ] == out.splitlines()


def test_through_a_load_balancer() -> None:
    """If no member is reachable at its address, one node is counted, and the result says so."""

    class Hidden(ThreeNodes):
        async def ask(self, method: str, path: str, query: Any, *, endpoint: str) -> Any:
            return await super().ask(method, path, query, endpoint="http://h1:1" if endpoint == "http://a:1" else "http://h3:1")

    result, out = run(Hidden(), "top", "--count", "1")
    assert (0, "hraft: counted on 1 node; this command cannot reach n1, n2, n3\n") == (result.exit_code, result.stderr)
    assert out.startswith("client\tada")


@pytest.mark.edge
@pytest.mark.not_in_production(reason="the command needs an admin")
def test_the_time_for_counting_is_not_part_of_the_timeout(hraft_node) -> None:
    words = [sys.executable, "-m", "hraft", "-e", hraft_node.url, "--timeout", "3", "top", "--seconds", "4", "--count", "1"]
    done = subprocess.run(words, capture_output=True, text=True, timeout=120)
    assert 0 == done.returncode, done.stderr
