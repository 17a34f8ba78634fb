"""The slow tests that belong to tests/web/store/test_kv_ranges.py."""

from __future__ import annotations

from base64 import b64decode

from hypothesis import given
from hypothesis import strategies as st

from hraft.kv.commands import Set
from tests.support.web_doubles import WireTestCase


class WalkTests(WireTestCase):
    @given(st.sets(st.binary(min_size=1, max_size=3), max_size=12), st.integers(1, 4), st.binary(max_size=2))
    def test_any_keys_by_pages(self, keys: set[bytes], limit: int, prefix: bytes) -> None:
        """For any keys, walking the pages gives those with the prefix, once and in order."""
        self.setUp()
        for key in keys:
            self.node.put(Set(key, b""))
        found, after = [], ""
        while True:
            page = self.answered(200, "GET", f"/v1/kv?keys_only&limit={limit}&prefix={_escaped(prefix)}{after}")
            found += [_bytes(record, "key") for record in page["kvs"]]
            if page.get("next") is None and "next_base64" not in page:
                break
            after = f"&after={_escaped(_bytes(page, 'next'))}"
        self.assertEqual(sorted(key for key in keys if key.startswith(prefix)), found)
        self.client.hang_up()


def _escaped(data: bytes) -> str:
    return "".join(f"%{byte:02x}" for byte in data)


def _bytes(document: dict[str, str], name: str) -> bytes:
    return b64decode(document[f"{name}_base64"]) if f"{name}_base64" in document else document[name].encode()
