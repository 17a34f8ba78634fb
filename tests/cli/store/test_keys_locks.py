"""`hraft del --prefix` refuses to delete a held lock, because a second holder could get in."""

import json

import pytest

from tests.cli.cli_doubles import run
from tests.cli.store.import_doubles import Node


def hold(node: Node, key_format: str = "web/shop/lock-{:016x}") -> str:
    """Store a holder's key, which is named after its lease, and return the key."""
    lease = node.site.ask("POST", "/v1/leases", b'{"ttl":60}', "writer").json()["id"]
    key = key_format.format(lease)
    node.change("POST", "/v1/txn", json.dumps({"then": [{"put": {"key": key, "value": "", "lease": lease}}]}).encode())
    return key


@pytest.mark.parametrize("options", [(), ("--in-parts",), ("--yes",)])
@pytest.mark.parametrize(
    ("key_format", "named"),
    [
        ("web/shop/lock-{:016x}", "the lock 'web/shop'"),
        ("web/shop/{:x}", "the lock 'web/shop'"),
        ("web/shop/leader-{:016x}", "the election 'web/shop'"),
    ],
)
def test_a_folder_with_a_held_lock_is_refused(key_format: str, named: str, options: tuple[str, ...]) -> None:
    node = Node()
    hold(node, key_format)
    revision = node.revision
    result, _ = run(node, "del", "--prefix", "web/", *options)
    assert 5 == result.exit_code
    assert named in result.stderr
    assert "--with-locks" in result.stderr
    assert revision == node.revision


@pytest.mark.parametrize("who", ["admin", "web"])
@pytest.mark.parametrize("prefix", ["web/sh", "web/shop", "web/shop/", "web/shop/lo", "web/shop/lock-000"])
def test_a_prefix_that_ends_within_the_lock_key_is_refused(prefix: str, who: str) -> None:
    node = Node(who)
    key = hold(node)
    result, _ = run(node, "del", "--prefix", prefix)
    assert "--with-locks" in result.stderr
    assert 1 == node.count(key)


@pytest.mark.parametrize("prefix", ["web/shop/items/", "web/shop/log"])
def test_keys_beside_a_held_lock_are_deleted(prefix: str) -> None:
    node = Node("web")
    hold(node)
    node.set({f"{prefix}1": "x"})
    assert 0 == run(node, "del", "--prefix", prefix)[0].exit_code
    assert 0 == node.count(prefix)


@pytest.mark.parametrize("options", [(), ("--in-parts",)])
def test_with_locks_deletes_the_lock(options: tuple[str, ...]) -> None:
    node = Node()
    hold(node)
    assert 0 == run(node, "del", "--prefix", "web/", "--with-locks", *options)[0].exit_code
    assert 0 == node.count("web/")


@pytest.mark.parametrize(("given", "missing"), [("--with-locks", "--yes"), ("--yes", "--with-locks")])
def test_an_empty_prefix_and_a_held_lock_each_need_their_own_option(given: str, missing: str) -> None:
    node = Node()
    key = hold(node)
    assert missing in run(node, "del", "--prefix", "", given)[0].stderr
    assert 1 == node.count(key)
    assert 0 == run(node, "del", "--prefix", "", given, missing)[0].exit_code


def test_a_user_without_access_is_told_about_the_write_and_not_about_the_lock() -> None:
    node = Node("web")
    key = hold(node, "other/lock-{:016x}")
    assert "cannot write all keys that begin with 'other/'" in run(node, "del", "--prefix", "other/")[0].stderr
    assert 1 == node.count(key)


def test_with_locks_requires_a_prefix() -> None:
    assert "--with-locks requires --prefix" in run(Node(), "del", "a", "--with-locks")[0].stderr
