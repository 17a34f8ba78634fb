"""`hraft import-etcd`, with an etcd whose answers are known."""

from __future__ import annotations

import io
import json
from base64 import b64decode, b64encode
from types import SimpleNamespace
from typing import Any
from urllib.error import HTTPError, URLError

import pytest
from cli_doubles import run

from hraft import limits
from hraft.client.results import PutResult
from hraft.client.transactions import Put


class FakeEtcd:
    """An etcd with these keys: value and lease. The lease 7 lives, and 8 has ended."""

    def __init__(self, keys: dict[bytes, tuple[bytes, int]]) -> None:
        self.keys = keys
        self.asked: list[tuple[str, dict[str, Any]]] = []

    def open(self, request: Any, **options: Any) -> io.BytesIO:
        call, members = request.full_url.partition("/v3/")[2], json.loads(request.data)
        self.asked.append((call, members))
        return io.BytesIO(json.dumps(getattr(self, call.replace("/", "_"))(**members)).encode())

    def kv_range(self, key: str, range_end: str, limit: int, revision: int) -> Any:
        assert (range_end, revision) == ("AA==", 0 if key == "AA==" else 42)
        found = [each for each in sorted(self.keys) if each >= b64decode(key)]
        kvs = [
            {"key": b64encode(each).decode(), "value": b64encode(self.keys[each][0]).decode(), "lease": str(self.keys[each][1])}
            for each in found[:limit]
        ]
        return {"header": {"revision": "42"}, "kvs": kvs, "more": len(found) > limit}

    def lease_timetolive(self, ID: int) -> Any:
        return {"TTL": "5", "grantedTTL": "60"} if ID == 7 else {"TTL": "-1"}

    def auth_authenticate(self, name: str, password: str) -> Any:
        assert (name, password) == ("root", "a:b")
        return {"token": "T"}


class FakeClient:
    """Remembers what is written."""

    def __init__(self) -> None:
        self.written: list[Put] = []
        self.sizes: list[int] = []
        self.ttls: list[int] = []

    async def lease(self, ttl_seconds: int) -> Any:
        self.ttls.append(ttl_seconds)
        return SimpleNamespace(id=100)

    async def put(self, key: bytes, value: bytes, *, lease: int | None) -> PutResult:
        await self.txn([Put(key, value, lease)])
        return PutResult(key, 1, 1, 1)

    async def txn(self, then: list[Put]) -> None:
        self.written += then
        self.sizes.append(len(then))


def copied(monkeypatch: pytest.MonkeyPatch, keys: dict[bytes, tuple[bytes, int]]) -> tuple[FakeClient, str]:
    client = FakeClient()
    monkeypatch.setattr("urllib.request.urlopen", FakeEtcd(keys).open)
    result, printed = run(client, "import-etcd", "http://old:2379")
    assert result.exit_code == 0
    return client, printed


def test_everything_is_copied(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also keys that are not text, and many pages of them. Keys of the same lease have the same one afterwards."""
    keys = {b"%d\xff" % number: (b"\0\xff", 0) for number in range(1000)} | {b"a": (b"1", 7), b"b": (b"", 7), b"gone": (b"1", 8)}
    client, printed = copied(monkeypatch, keys)
    assert {put.key: (put.value, put.lease) for put in client.written} == {
        key: (value, 100 if lease else None) for key, (value, lease) in keys.items() if lease != 8
    }
    assert ([60], "copied 1002 keys and 1 leases\n") == (client.ttls, printed)
    assert max(client.sizes) == limits.TRANSACTION_OPERATIONS_COUNT


def test_large_values_are_sent_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    """A request has a limit."""
    client, _ = copied(monkeypatch, {b"a": (b"x" * 1_500_000, 0), b"b": (b"x" * 100_000, 0), b"c": (b"x" * 100_000, 0)})
    assert [1, 1, 1] == client.sizes


def test_login_works_as_in_etcdctl(monkeypatch: pytest.MonkeyPatch) -> None:
    """The login is that of etcdctl."""
    monkeypatch.setenv("ETCDCTL_USER", "root:a:b")
    copied(monkeypatch, {})


@pytest.mark.parametrize(
    ("error", "shown"),
    [
        (URLError("connection refused"), "cannot read from etcd at http://old:2379: connection refused"),
        (HTTPError("", 400, "", {}, io.BytesIO(b'{"error":"no such user"}')), "rejected kv/range: no such user"),  # type: ignore[arg-type]
        (HTTPError("", 404, "", {}, io.BytesIO(b"<html>")), "rejected kv/range: <html>"),  # type: ignore[arg-type]
    ],
)
def test_errors_name_the_cluster(monkeypatch: pytest.MonkeyPatch, error: Exception, shown: str) -> None:
    """They name the other end, because the command talks to two clusters."""

    def fail(*arguments: Any, **options: Any) -> None:
        raise error

    monkeypatch.setattr("urllib.request.urlopen", fail)
    result, _ = run(FakeClient(), "import-etcd", "old:2379")
    assert result.exit_code != 0
    assert shown in result.output
