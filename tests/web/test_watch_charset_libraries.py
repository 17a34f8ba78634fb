"""HTTP libraries that read a watch line by line get the stored text."""

import json
from base64 import b64decode, b64encode

import pytest

from tests.support.processes import PATIENCE_SECONDS
from tests.support.requirements import needs_library

pytestmark = pytest.mark.integration

TEXT = "Zürich Århus ✅ \U0001f511 \x85 \u2028 \u2029"


@pytest.fixture
def url(cluster):
    [node] = cluster.start(1)
    node.ask("PUT", "/v1/kv/city", TEXT.encode())
    return f"http://{node.http_address}"


def first_change(lines):
    for line in lines:
        if isinstance(line, bytes):  # requests does not decode JSON lines.
            line = line.decode()
        if '"events"' in line:
            return json.loads(line.removeprefix("data: "))


@needs_library("requests")
def test_requests_reads_the_stored_text_in_each_format(url):
    import requests

    watch = f"{url}/v1/watch?key=city&since=0"
    for accept in ("*/*", "text/event-stream", "application/x-ndjson"):
        with requests.get(watch, headers={"Accept": accept}, stream=True, timeout=PATIENCE_SECONDS) as response:
            change = first_change(response.iter_lines(decode_unicode=True))
        assert TEXT == change["events"][0]["value"], accept


@needs_library("httpx2")
def test_httpx_reads_the_stored_text_in_each_format(url):
    import httpx2

    watch = f"{url}/v1/watch?key=city&since=0"
    for accept in ("*/*", "text/event-stream", "application/x-ndjson"):
        with httpx2.stream("GET", watch, headers={"Accept": accept}, timeout=PATIENCE_SECONDS) as response:
            change = first_change(response.iter_lines())
        assert TEXT == change["events"][0]["value"], accept


@needs_library("requests")
def test_requests_reads_the_stored_text_from_an_etcd_watch(url):
    import requests

    body = {"create_request": {"key": b64encode(b"city").decode(), "start_revision": 1}}
    with requests.post(f"{url}/v3/watch", json=body, stream=True, timeout=PATIENCE_SECONDS) as response:
        change = first_change(response.iter_lines(decode_unicode=True))
    assert TEXT.encode() == b64decode(change["result"]["events"][0]["kv"]["value"])
