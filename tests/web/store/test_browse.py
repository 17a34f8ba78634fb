"""GET /v1/browse: folders, keys and the beginning of values, in pages."""

from typing import Any
from unittest import mock
from urllib.parse import quote

import pytest

from hraft.kv.commands import Set, SetMany
from hraft.web.store import browse
from tests.support.users_doubles import GuardedSite
from tests.support.web_doubles import WireTestCase


class BrowseTests(WireTestCase):
    def setUp(self) -> None:
        super().setUp()
        keys = (b"a", b"b/", b"b/1", b"b/2/x", b"b/2/y", b"b/\xff/z", b"b0", b"c")
        self.node.put(SetMany(tuple((key, b"v" + key) for key in keys)))

    def entries(self, query: str) -> tuple[list[Any], list[Any]]:
        """Return the folders with their number of keys, and the keys."""
        page = self.answered(200, "GET", f"/v1/browse?{query}")
        folders = [(folder.get("key", folder.get("key_base64")), folder["keys_count"]) for folder in page["folders"]]
        return folders, [record["key"] for record in page["kvs"]]

    def test_a_folder_ends_at_the_next_slash(self) -> None:
        """A folder contains all keys up to the next slash. Its own name may be a key, too."""
        self.assertEqual(([("b/", 5)], ["a", "b0", "c"]), self.entries(""))
        self.assertEqual(([("b/2/", 2), ("Yi//Lw==", 1)], ["b/", "b/1"]), self.entries("prefix=b/"))
        self.assertEqual(([("b/", 5)], ["b0"]), self.entries("prefix=b"))
        self.assertEqual(([], []), self.entries("prefix=x"))

    def test_each_item_is_on_exactly_one_page(self) -> None:
        """Each folder and each key is on one page, and every page has the number of all keys."""
        for prefix, expected in (("", ["a", "b/", "b0", "c"]), ("b/", ["b/", "b/1", "b/2/", "Yi//Lw=="])):
            seen, after = [], ""
            for _ in expected:
                page = self.answered(200, "GET", f"/v1/browse?limit=1&prefix={prefix}{after}")
                self.assertEqual(5 if prefix else 8, page["count"])
                [entry] = page["folders"] + page["kvs"]
                seen.append(entry.get("key", entry.get("key_base64")))
                after = f"&after={page.get('next')}"
            self.assertEqual((expected, None), (seen, page["next"]))

    def test_the_beginning_of_a_value(self) -> None:
        """A character of several bytes is not cut, so the beginning of a text is a text."""
        with mock.patch.object(browse, "VALUE_BYTES", 5):
            for value, beginning in (("12345", "12345"), ("123456", "12345"), ("12€", "12€"), ("123€5", "123")):
                self.node.put(Set(b"x", value.encode()))
                [record] = self.answered(200, "GET", "/v1/browse?prefix=x")["kvs"]
                self.assertEqual((beginning, len(value.encode())), (record["value"], record["value_bytes"]))
            self.node.put(Set(b"x", b"\x80" * 9))
            [record] = self.answered(200, "GET", "/v1/browse?prefix=x")["kvs"]
            self.assertEqual(("gA==", 9), (record["value_base64"], record["value_bytes"]))


def search_pages(site, query, who):
    pages, after = [], ""
    while not pages or pages[-1]["next"] is not None:
        pages.append(site.ask("GET", f"/v1/browse?{query}{after}", who=who).json())
        after = f"&after={quote(pages[-1]['next'] or '')}"
    return pages


@pytest.mark.parametrize("searched_count", [1, 2, 100])
@pytest.mark.parametrize("limit", [1, 100])
def test_a_search_finds_each_readable_match_once_in_any_case(monkeypatch, searched_count, limit):
    monkeypatch.setattr(browse, "PAGE_KEYS_COUNT", searched_count)
    site, matches = GuardedSite(), ["shared/ZÜRICH/", "web/b/Zürich/c", "web/zürich"]
    site.node.put(SetMany(tuple((key.encode(), "zürich".encode()) for key in (*matches, "web/bern", "t/zürich"))))
    for prefix, expected in (("", matches), ("web/b", matches[1:2])):
        pages = search_pages(site, f"contains={quote('züR')}&limit={limit}&prefix={prefix}", "web")
        assert expected == [record["key"] for page in pages for record in page["kvs"]]
        assert max(len(page["kvs"]) for page in pages) <= min(limit, searched_count)


def test_a_search_for_ss_finds_a_sharp_s():
    """The upper case of "Straße" is "STRASSE"."""
    site = GuardedSite()
    site.node.put(SetMany((("web/Straße".encode(), b""),)))
    [page] = search_pages(site, "contains=ss", "web")
    assert ["web/Straße"] == [record["key"] for record in page["kvs"]]


@pytest.mark.parametrize("query", ["contains=", "contains=secret", "contains=a&prefix=s"])
def test_the_pages_of_a_search_do_not_depend_on_unreadable_keys(monkeypatch, query):
    monkeypatch.setattr(browse, "PAGE_KEYS_COUNT", 1)
    site = GuardedSite()
    before = search_pages(site, query, "web")
    site.node.put(SetMany(tuple((key + b"secret-a", b"") for key in (b"", b"shared", b"shared0", b"web", b"z"))))
    assert [{**page, "revision": mock.ANY} for page in before] == search_pages(site, query, "web")


def test_a_search_in_an_unreadable_folder_is_refused():
    assert 403 == GuardedSite().ask("GET", "/v1/browse?contains=a&prefix=other/", who="web").status
