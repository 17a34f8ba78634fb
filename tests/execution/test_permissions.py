"""The permissions of every route and stream, for every kind of user."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from twisted.trial.unittest import SynchronousTestCase

from hraft.execution.permissions import Permission
from hraft.execution.plans import uses
from hraft.http.messages import Request
from hraft.http.problems import Problem
from hraft.web.api import Api
from tests.support.route_examples import (
    EXAMPLES,
    Example,
)
from tests.support.users_doubles import EVERYBODY, GuardedSite
from tests.support.web_doubles import SiteHarness

PAGE = Path(__file__).resolve().parents[2] / "docs" / "reference/http-api.md"
#: Requests that the page does not list: they name no key, are other spellings of POST /key, or serve only the dashboard.
UNLISTED = {("GET", "/dashboard/locks"), ("GET", "/key"), ("DELETE", "/key"), ("POST", "/key/{key}")}


class TableTests(SynchronousTestCase):
    """Permissions are data, and the data is right."""

    def test_every_route_declares_a_permission(self) -> None:
        """A route without a permission is forbidden for all users. This test finds it first."""
        silent = [route.path for route in SiteHarness().api.routes if route.endpoint.permission is Permission.UNDECLARED]
        self.assertEqual([], silent)

    def test_every_route_has_an_example(self) -> None:
        """A new route without one below is not tested."""
        api = SiteHarness().api
        found = {api.find(example.method.encode(), example.path)[0] for example in EXAMPLES}
        self.assertEqual(set(), set(api.routes) - found)

    def test_the_page_has_all_permissions(self) -> None:
        """Beside each request, docs/reference/http-api.md has the role, and whether it is a matter of keys."""
        rows = re.findall(r"^\| (`[A-Z]+ /.*?`) \| (none|read|write|admin)\b([^|]*) \|", PAGE.read_text("utf-8"), re.MULTILINE)
        found = {
            (method, path, role, keys != "")
            for requests, role, keys in rows
            for method, path in re.findall(r"`([A-Z]+) (/[^`]*)`", requests)
        }
        api = SiteHarness().api
        of_keys = {api.find(each.method.encode(), each.path)[0] for each in EXAMPLES if _touches_something(api, each)}
        words = {Permission.OPEN: "none", Permission.READER: "read", Permission.WRITER: "write", Permission.ADMIN: "admin"}
        expected = {
            (
                route.method,
                _in_page(route.path),
                words[route.endpoint.permission],
                route in of_keys,
            )
            for route in api.routes
            if (route.method, route.path) not in UNLISTED
        }
        self.assertEqual((set(), set()), (expected - found, found - expected))

    @pytest.mark.scenario("O8")
    def test_o8_every_route_enforces_its_permission_for_every_user(self) -> None:
        """A permitted user gets the normal response. Any other gets 401 or 403, changes nothing and learns nothing.

        HEAD is no way around GET.
        """
        wrong = []
        site = GuardedSite()
        for example in EXAMPLES:
            for who, (status, body) in _told(example, site):
                expected = "answered" if who in example.allowed else "401" if who in ("nobody", "wrong") else "403"
                found = str(status) if status in (401, 403) else "answered"
                if who == "web" and (example.session == 23 or example.target == "/v1/sessions/23"):
                    # This session has no owner, so it counts as expired for a limited user.
                    expected, found = "409", str(status)
                if expected != found or (found != "answered" and b"SECRET" in body):
                    wrong.append((example, who, status, body))
        self.assertEqual([], wrong)


def _touches_something(api: Api, example: Example) -> bool:
    """Whether the plan of a request names keys, leases or sessions."""
    path, _, query = example.target.partition("?")
    request = Request(example.method.encode(), path.encode(), query.encode(), example.body or b"")
    _, handler = api.find(request.method, request.path)
    try:
        return bool([*uses(handler(request))])
    except Problem:  # Some examples are bad requests.
        return False


def _in_page(path: str) -> str:
    """A path as the page has it: the dashboard's files are one row."""
    return "/dashboard/..." if path.startswith("/dashboard/") else path


def _told(example: Example, site: GuardedSite) -> Iterator[tuple[str, tuple[int, bytes]]]:
    """Each caller and its answer, which has the same status for HEAD. A forbidden request changes nothing."""
    site.reset()
    before = site.node.state_machine.state_hash()
    for who in sorted(EVERYBODY, key=lambda who: who in example.allowed):
        if who in example.allowed and example.method != "GET":
            if site.node.state_machine.state_hash() != before:
                raise AssertionError(f"something was changed: {example}")
            site.reset()
        head = site.ask("HEAD", example.target, None, who).status if example.method == "GET" else 0
        headers = {} if example.session is None else {"Idempotency_Key": f"{example.session}/1"}
        reply = site.ask(example.method, example.target, example.body, who, **headers)
        if head not in (0, reply.status):
            raise AssertionError(f"HEAD is answered {head}: {example}")
        yield who, (reply.status, reply.body)
        if who in example.allowed and example.method != "GET":
            before = site.node.state_machine.state_hash()


class CurrentUserTests(SynchronousTestCase):
    """/v1/user, from which the dashboard learns which changes to offer."""

    def test_users_see_their_own_permissions(self) -> None:
        """Its role and its keys, and nothing of others and of secrets."""
        site = GuardedSite()
        told = {who: site.ask("GET", "/v1/user", who=who).json() for who in ("reader", "web", "admin")}
        rules = [{"access": "write", "prefix": "web/"}, {"access": "read", "prefix": "shared/"}]
        self.assertEqual({"user": "reader", "role": "read", "keys": None}, told["reader"])
        self.assertEqual({"user": "web", "role": "write", "keys": rules}, told["web"])
        self.assertEqual({"user": "admin", "role": "admin", "keys": None}, told["admin"])


def test_the_refusal_of_a_lease_does_not_name_the_key_of_another_team():
    site = GuardedSite()
    site.ask("PUT", "/v1/kv/other/merger?lease=11", b"1", "writer")
    reply = site.ask("GET", "/v1/leases/11", who="web")
    assert (403, False) == (reply.status, b"merger" in reply.body)
