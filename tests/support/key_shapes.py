"""Keys that a proxy may change in a path, and a check that each call reaches its own key."""

import pytest

from hraft import BlockingClient
from hraft.client.errors import ConditionFailed
from hraft.client.transactions import Put

#: What the keys below become if their paths are tidied or decoded twice.
NEIGHBOURS = [b"a", b"a/b", b"b"]
KEYS = [
    *(b"/a", b"a//b", b"a/", b"/", b"//", b"a/./b", b"a/../b", b".", b"..", b"a/.", b"a/b/..", b"../kv/a", b"../../../a"),
    *(b".a", b"...", b"a%2Fb", b"%61", b"a?b", b"a#b", b"a;b", b"a b", b"a+b", b"a\\b", b"a\r\nb", b"a\0b", "\u20ac".encode()),
    *(bytes(range(1, 256)), b"\xff" * 1024, b"/" * 1024, b"k" * 1022 + b"/."),
]


def check_keys(client: BlockingClient, keys: list[bytes] = KEYS, ttl_seconds: int | None = 9000) -> None:
    """Make each call that has its key in the path. Lists are the judge, because they have none there."""
    others = dict.fromkeys(NEIGHBOURS, b"100")
    client.txn(then=[Put(key, value) for key, value in others.items()])
    for key in keys:
        assert client.get(key) is None, key
        assert key == client.put(key, "1", ttl_seconds=ttl_seconds).key
        assert 2 == client.increment(key), key
        assert (key, b"2") == ((pair := client.get(key)).key, pair.value)
        assert (ttl_seconds is None) == (client.ttl(key) is None), key
        with pytest.raises(ConditionFailed):
            client.put(key, "3", if_absent=True)
        assert {**others, key: b"2"} == {pair.key: pair.value for pair in client.items()}
        assert [1, 0] == [client.delete(key).deleted_count for _ in range(2)], key
    assert others == {pair.key: pair.value for pair in client.items()}
