"""The slow tests that belong to tests/web/admin/test_users.py."""

from __future__ import annotations

import json
from typing import Any
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred

from hraft.auth.users import hash_password, hash_token, is_password
from tests.support.users_doubles import SharedUsers, basic
from tests.web.admin.users_cases import BOB, DONE, site

#: The fixtures that pytest must find in this module.
__all__ = ["site"]


def test_user_changes_apply_to_the_next_request(site: SharedUsers) -> None:
    """Added, changed, given another password, and removed; each counts for the next request."""
    assert 401 == site.login("bob", "sesame street")
    assert (201, DONE) == site.change("POST", "/v1/users", BOB)
    assert 200 == site.login("bob", "sesame street")
    header = basic("bob", "sesame street")
    assert 200 == site.ask("PUT", "/v1/kv/a", b"x", Authorization=header).status
    rules = [{"prefix": "web/", "access": "read"}, {"prefix_base64": "/w==", "access": "read"}]
    assert (200, DONE) == site.change("PATCH", "/v1/users/bob", {"role": "read", "keys": rules})
    assert 403 == site.ask("GET", "/v1/kv/a", Authorization=header).status
    assert (200, DONE) == site.change("PATCH", "/v1/users/bob", {"password": "open sesame"})
    assert [401, 200] == [site.login("bob", password) for password in ("sesame street", "open sesame")]
    assert (200, DONE) == site.change("DELETE", "/v1/users/bob")
    assert 401 == site.login("bob", "open sesame")
    assert (404, "user_not_found") == site.change("DELETE", "/v1/users/bob")


def test_users_can_change_their_own_password(site: SharedUsers) -> None:
    """Every user may change it, except with a token alone: a stolen one would not end with its revocation."""
    site.change("POST", "/v1/users", BOB)
    body = b'{"password":"open sesame"}'
    assert 200 == site.ask("PUT", "/v1/user/password", body, Authorization=basic("bob", "sesame street")).status
    assert 200 == site.login("bob", "open sesame")
    site.change("POST", "/v1/users", {"user": "job", "role": "read", "token_hashes": [hash_token("t")]})
    assert 403 == site.ask("PUT", "/v1/user/password", body, Authorization="Bearer t").status


def test_an_own_password_does_not_replace_a_newer_one(site: SharedUsers) -> None:
    """An admin sets one to lock out a thief, whose own change is being hashed."""
    site.change("POST", "/v1/users", BOB)
    hashing: Deferred[str] = Deferred()
    with patch.object(site.logins, "hash_password", return_value=hashing):
        thief = site.begin(
            "PUT", "/v1/user/password", b'{"password":"of the thief"}', Authorization=basic("bob", "sesame street")
        )
    site.change("PATCH", "/v1/users/bob", {"password": "of the admin"})
    hashing.callback(hash_password(b"of the thief", log_n=10))
    assert b'"user_changed"' in thief.received()
    assert is_password(b"of the admin", site.node.state_machine.users["bob"].password or "")


@pytest.mark.parametrize(
    ("method", "path", "body", "answer"),
    [
        ("POST", "", {"user": "eve", "role": "read", "password": "short"}, (400, "bad_body")),
        ("POST", "", {"user": "eve", "role": "god", "password": "sesame street"}, (400, "bad_body")),
        ("POST", "", {"user": "eve:hunter22", "role": "read"}, (400, "bad_body")),
        ("POST", "", {"user": "eve", "role": "admin", "keys": []}, (400, "bad_body")),
        ("POST", "", {"user": "eve", "role": "read", "keys": [{"access": "read"}]}, (400, "bad_body")),
        ("POST", "", {"user": "eve", "role": "read", "password_hash": "hunter22"}, (400, "bad_body")),
        ("POST", "", {**BOB, "password_hash": "hunter22"}, (400, "bad_body")),
        ("POST", "", {**BOB, "password_base64": "aHVudGVyMjI="}, (400, "bad_body")),
        ("POST", "", {"user": "eve", "role": "read", "token_hashes": [hash_token("t")] * 17}, (400, "bad_body")),
        ("POST", "", BOB, (409, "user_exists")),
        ("PATCH", "/bob", {"role": "admin", "keys": []}, (400, "bad_body")),
        ("PATCH", "/eve", {"role": "read"}, (404, "user_not_found")),
        ("POST", "/eve/tokens", None, (404, "user_not_found")),
        ("DELETE", "/b%C3%B6b", None, (404, "user_not_found")),
    ],
)
def test_refusals_change_nothing_and_show_no_secret(
    site: SharedUsers, method: str, path: str, body: Any, answer: tuple[int, str]
) -> None:
    """Nothing is changed, and no secret is repeated."""
    site.change("POST", "/v1/users", BOB)
    before = site.node.state_machine.state_hash()
    reply = site.ask(method, f"/v1/users{path}", json.dumps(body).encode(), "admin")
    assert (answer, before) == ((reply.status, reply.json()["code"]), site.node.state_machine.state_hash())
    assert b"hunter22" not in reply.body
