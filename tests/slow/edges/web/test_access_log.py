"""The slow tests that belong to tests/web/test_access_log.py."""

import json
from base64 import b64encode
from urllib.parse import quote, unquote_to_bytes

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.web.access_log_cases import Logged

KEYS = st.sampled_from([b"web/a", b"web/b", b'web/" put=x,y\n\x1b%41', b"\xff", "ключ".encode()])


NAMED = KEYS.map(lambda key: {"key_base64": b64encode(key).decode()})


OPERATIONS = st.lists(
    NAMED.map(lambda key: {"put": {**key, "value": "SECRET"}})
    | st.builds(lambda kind, keys: {kind: keys}, st.sampled_from(["get", "delete"]), NAMED | st.just({"prefix": "web/"})),
    max_size=3,
)


COMPARISONS = st.lists(NAMED.map(lambda key: {**key, "target": "version", "version": 0}), max_size=1)


REQUESTS = st.one_of(
    st.builds(
        lambda key, query: ("PUT", f"/v1/kv/{quote(key)}{query}", b"SECRET"),
        KEYS,
        st.sampled_from(["", "?lease=12", "?redirect"]),
    ),
    st.builds(lambda method, key: (method, f"/v1/kv/{quote(key)}", None), st.sampled_from(["GET", "DELETE"]), KEYS),
    KEYS.map(lambda key: ("POST", f"/v1/increment/{quote(key)}", b"")),
    st.fixed_dictionaries({"compare": COMPARISONS, "then": OPERATIONS, "else": OPERATIONS}).map(
        lambda body: ("POST", "/v1/txn", json.dumps(body).encode())
    ),
    st.sampled_from(["/v1/kv?prefix=web/", "/v1/kv?start=web/b", "/v1/leases/12", "/key/a"]).map(
        lambda path: ("DELETE", path, None)
    ),
    st.just(("POST", "/key", b'{"a": "SECRET", "b": "SECRET"}')),
)


@pytest.fixture(scope="module")
def shared_site():
    return Logged()


@settings(max_examples=40)
@given(st.lists(REQUESTS, min_size=8, max_size=8))
def test_a_line_has_exactly_the_keys_that_have_changed(shared_site, requests):
    site = shared_site
    site.reset()
    store = site.node.state_machine
    for request in [("PUT", "/v1/kv/leased?lease=12", b""), *requests]:
        before = dict(store.range())
        site.ask(*request, who="writer")
        after = dict(store.range())
        expected = {key: "put" if key in after else "delete" for key in before | after if before.get(key) != after.get(key)}
        user, revision, changes = site.last()
        found = {}
        for kind, keys in (change.split("=") for change in changes):
            start, *end = map(unquote_to_bytes, keys.split(","))
            found |= {key: "delete" for key in before if start <= key < (end[0] or b"\xff\xff")} if end else {start: kind}
        assert (user, revision, found) == ("writer", str(store.revision) if expected else None, expected)
