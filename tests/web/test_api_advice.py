"""The errors of a new user's first requests name the next step."""

import json

import pytest

from hraft.web.api import _not_leader
from tests.support.web_doubles import SiteHarness, get, post


def detail(request):
    client = SiteHarness().connect()
    client.send(request)
    return json.loads(client.received().partition(b"\r\n\r\n")[2])["detail"]


def test_an_unknown_path_names_the_dashboard():
    assert "the dashboard is at /," in detail(get("/dashboard"))


def test_a_cluster_without_a_leader_needs_a_majority():
    assert "majority" in _not_leader("node0", None).detail


@pytest.mark.parametrize("path", ["/key", "/v1/txn"])
@pytest.mark.parametrize("body", [b"{foo:bar}", b"'{foo:bar}'", b"a:1&b:2"])
def test_a_body_without_quotes_points_to_the_shell(path, body):
    assert "shell" in detail(post(body, path=path))


@pytest.mark.parametrize("body", [b'{"foo":bar}', b"[1]", b"hello", b""])
def test_other_invalid_bodies_do_not_point_to_the_shell(body):
    assert "shell" not in detail(post(body))
