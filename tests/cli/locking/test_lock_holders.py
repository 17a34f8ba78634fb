"""`hraft lock --show` and `hraft lock --break`."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any

import msgspec

from hraft.client.errors import Refused
from hraft.client.transactions import Delete, Fence
from hraft.lock_keys import LockHolder
from tests.cli.cli_doubles import run

ADA = LockHolder("web1", "ada", "backup.sh", 4711, 0.0, "")
HELD = "ada on web1: backup.sh (process 4711)"


class LockClient:
    """A client of a cluster with the locks `backup` and `backup/b`. `has_changed`: another client has them by now."""

    def __init__(self, has_changed: bool = False) -> None:
        self.has_changed = has_changed
        self.deleted: list[Any] = []

    async def ask(self, method: str, path: str, query: list[tuple[str, bytes]]) -> Any:
        assert (method, path) == ("GET", "/v1/locks")
        common = {"kind": "lock", "fence": 7, "lease": 3, "holder": msgspec.to_builtins(ADA), "waiting_count": 1}
        locks = [{"name": name, "key": f"{name}/lock-3", **common} for name in ("backup", "backup/b")]
        [(_, prefix)] = query
        return SimpleNamespace(body=json.dumps({"locks": [lock for lock in locks if lock["name"].encode().startswith(prefix)]}))

    async def txn(self, compare: list[Any], then: list[Any]) -> Any:
        fence = Fence(b"backup/lock-3", 7)
        assert (compare, then) == ([fence.holds], [Delete(fence.key)])
        self.deleted += [] if self.has_changed else then
        return SimpleNamespace(succeeded=not self.has_changed)


def test_show_reports_the_holder() -> None:
    """The exit code shows whether the lock is held."""
    result, output = run(LockClient(), "lock", "--show", "backup")
    assert (result.exit_code, output) == (0, f"held by {HELD}; 1 waiting\n")
    result, output = run(LockClient(), "lock", "--show", "back")
    assert (result.exit_code, output) == (1, "free\n")
    output = run(LockClient(), "lock", "--show")[1]
    assert output == f"backup\tlock\t1\t{HELD}\nbackup/b\tlock\t1\t{HELD}\n"
    assert json.loads(run(LockClient(), "lock", "--show", "backup", is_json=True)[1])["lease"] == 3


def test_breaking_a_lock_needs_confirmation() -> None:
    """A script has to agree in advance. Nothing happens to the next holder."""
    client = LockClient()
    result, _ = run(client, "lock", "--break", "backup")
    assert (result.exit_code, client.deleted) == (1, [])
    assert HELD in result.stderr and "--yes" in result.stderr
    assert run(client, "lock", "--break", "backup", "--yes")[0].exit_code == 0
    assert len(client.deleted) == 1
    result, _ = run(LockClient(has_changed=True), "lock", "--break", "backup", "--yes")
    assert (result.exit_code, "nothing was done" in result.stderr) == (1, True)
    assert "is free" in run(client, "lock", "--break", "other", "--yes")[0].stderr


def test_impossible_combinations() -> None:
    """A command that would not run is refused, and so is a missing name."""
    for words in (("--show", "a", "--", "true"), ("--show", "--break", "a"), ("--break",), ()):
        assert run(LockClient(), "lock", *words)[0].exit_code == 2


def test_a_node_of_hraft_0_1() -> None:
    """It has no list of locks."""

    async def ask(*_: Any) -> Any:
        raise Refused("no such path", "not_found", 404)

    assert "upgrade" in run(SimpleNamespace(ask=ask), "lock", "--show")[0].stderr
