"""The forms of requests are compared with the commands and the routes, so that nothing new stays untried in a mixed cluster."""

import re
from urllib.parse import parse_qs

import msgspec
import pytest

from hraft.etcd.gateway import EtcdApi
from hraft.etcd.locks import LOCK_CALLS
from hraft.etcd.service import CALLS, EtcdService
from hraft.etcd.users import USER_CALLS
from hraft.kv.commands import Command
from tests.support.declared_commands import declared
from tests.support.web_doubles import FakeLeaseClock, FakeNode, SiteHarness
from tests.system.upgrades.generated_forms import OF_JOURNALS, OF_RESTORES, OF_THE_LEADER, WITHOUT_SESSION, form_of, generated
from tests.system.upgrades.route_forms import ROUTE_FORMS

pytestmark = pytest.mark.integration

#: The node sets these fields, or they are always set.
NOT_FROM_REQUESTS = {"User.index is not 0", "Once.line is not b''", "Put.only_live is not False"}
#: The type allows this, but the API and the decoder reject it.
MISPLACED = {"Transaction.otherwise has a Join"}
#: Only the dashboard of the same version uses this route, and other nodes take no part in it.
OWN_PAGE_ONLY = "/dashboard/locks"
#: `hraft restore` uses this route only after the upgrade (see `OF_RESTORES`).
AFTER_UPGRADE_ONLY = "/v1/restore"
ETCD_MESSAGES = {call.name: call.message for call in (*CALLS, *USER_CALLS, *LOCK_CALLS)}


def test_each_command_and_field_is_in_a_generated_form():
    not_generated = {trait for kind in (*OF_THE_LEADER, *OF_JOURNALS, *OF_RESTORES) for trait in declared(kind, "the log", set())}
    in_no_session = {
        f"Once.command has a {kind.__name__}" for kind in (*OF_THE_LEADER, *OF_JOURNALS, *OF_RESTORES, *WITHOUT_SESSION)
    }
    missing = set(declared(Command, "the log", set())).difference(*(each.traits for each in generated()))
    assert NOT_FROM_REQUESTS | MISPLACED == missing - not_generated - in_no_session


def test_each_generated_command_has_a_form():
    assert all(form_of(each.command) for each in generated())


@pytest.fixture(scope="module")
def routes():
    node = FakeNode()
    return SiteHarness(node=node, extensions=lambda hub: [EtcdApi(EtcdService(node, FakeLeaseClock(node)), hub)]).api.routes


def route_of(request, routes):
    """Return the most specific route of a request."""
    path = request.path.partition("?")[0]
    matching = [
        route for route in routes if route.method == request.method and re.fullmatch(re.sub(r"{\w+}", ".+", route.path), path)
    ]
    return max(matching, key=lambda route: len(re.sub(r"{\w+}", "", route.path)))


def declared_parts(route):
    """Yield a route, its parameters and headers, and the fields of its body. Base64 is only another spelling of a field."""
    yield "the route"
    yield from (parameter.name for parameter in route.endpoint.parameters.parameters)
    yield from (header.decode() for header in route.endpoint.parameters.headers)
    body = ETCD_MESSAGES.get(route.handler.__name__, route.endpoint.body)
    if isinstance(body, type) and issubclass(body, msgspec.Struct):
        yield from (field.encode_name.removesuffix("_base64") for field in msgspec.structs.fields(body))


def used_parts(request):
    yield "the route"
    yield from parse_qs(request.path.partition("?")[2], keep_blank_values=True)
    yield from map(str.lower, request.headers)
    if isinstance(request.body, dict):
        yield from request.body


def test_each_route_is_in_a_form_with_all_its_parameters_headers_and_fields(routes):
    """Paths with the same handler, such as those below /v3 and /v3beta, count as one route."""
    requests = [request for form in ROUTE_FORMS.values() for request in form]
    used = {(route_of(request, routes).handler, part) for request in requests for part in used_parts(request)}
    assert [] == [
        f"{route.method} {route.path}: {part}"
        for route in routes
        if route.path not in (OWN_PAGE_ONLY, AFTER_UPGRADE_ONLY)
        for part in declared_parts(route)
        if (route.handler, part) not in used
    ]
