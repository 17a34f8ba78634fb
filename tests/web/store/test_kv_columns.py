"""/v1/kv: pages in the private format of hraft's clients. The documented JSON is the oracle."""

from unittest import mock

import msgspec
import pytest

from hraft import limits
from hraft.client.errors import BadResponse
from hraft.client.wire.encoding import read_page, read_pairs
from hraft.kv.commands import Delete, Set, SetMany
from tests.support.web_doubles import WireTestCase

COLUMNS = [[b"a"], [b"1"], [1], [2], [2], [None]]
PAGE = {"columns": COLUMNS, "next": None, "count": 1, "revision": 2}


class ColumnsTests(WireTestCase):
    def page(self, query):
        """Read a page in both formats, check that they agree, and return it."""
        in_json = self.ask("GET", f"/v1/kv?{query}")
        in_columns = self.ask("GET", f"/v1/kv?{query}", Accept=limits.COLUMNS_TYPE)
        self.assertEqual("application/json", in_json.headers["content-type"])
        self.assertEqual(limits.COLUMNS_TYPE, in_columns.headers["content-type"])
        self.assertEqual(in_json.headers["x-hraft-revision"], in_columns.headers["x-hraft-revision"])
        page = read_page(in_columns.body, None)
        self.assertEqual(read_page(in_json.body, None), page)
        return page

    def test_each_parameter_has_the_same_effect_in_both_formats(self):
        self.node.put(SetMany(tuple((key, b"v" + key) for key in (b"a", b"b/1", b"b/2", b"b/\xff", b"c"))))
        self.node.put(Delete(b"b/1"))
        self.node.put(Set(b"a", b""))
        counts = {"": 4, "prefix=b/": 2, "limit=3": 3, "after=b/%ff": 1, "keys_only": 4, "revision=1": 5, "prefix=none": 0}
        for query, count in counts.items():
            self.assertEqual(count, len(self.page(query).pairs), query)

    def test_a_page_in_columns_has_the_same_size_limit(self):
        for key in (b"x/1", b"x/2", b"x/3"):
            self.node.put(Set(key, b"x" * 1000))
        for size_bytes, following in ((1, b"x/1"), (2300, b"x/2"), (10**6, None)):
            with mock.patch.object(limits, "PAGE_BYTES", size_bytes):
                self.assertEqual(following, self.page("prefix=x/").next)

    def test_a_cache_is_told_that_the_format_depends_on_the_request(self):
        self.assertEqual("Accept", self.ask("GET", "/v1/kv", Accept=limits.COLUMNS_TYPE).headers["vary"])

    def test_other_accept_headers_get_json(self):
        for accept in ("*/*", "application/msgpack", f"{limits.COLUMNS_TYPE};q=0, application/json"):
            self.assertEqual([], self.answered(200, "GET", "/v1/kv", Accept=accept)["kvs"])


def test_the_unchanged_sample_is_a_valid_page():
    [pair] = read_page(msgspec.msgpack.encode(PAGE), None).pairs
    assert b"1" == pair.value


@pytest.mark.parametrize(
    "body",
    [
        msgspec.msgpack.encode(PAGE)[:-1],
        msgspec.msgpack.encode(PAGE) + b"\0",
        msgspec.msgpack.encode([PAGE]),
        msgspec.msgpack.encode({"columns": COLUMNS}),
        msgspec.msgpack.encode(PAGE | {"columns": COLUMNS[:5]}),
        msgspec.msgpack.encode(PAGE | {"columns": [[b"a", b"b"], *COLUMNS[1:]]}),
        msgspec.msgpack.encode(PAGE | {"columns": [[1], *COLUMNS[1:]]}),
        msgspec.msgpack.encode(PAGE | {"next": 1}),
        "\ufeff<html>".encode(),
        b"",
    ],
)
def test_a_malformed_page_is_a_bad_response(body):
    with pytest.raises(BadResponse):
        read_page(body, None)
    with pytest.raises(BadResponse):
        read_pairs(body)
