"""The URL maps of a node: Werkzeug accepts their rules, and each request reaches the route of its URL or is refused there."""

import re
from itertools import combinations

import pytest

from hraft.etcd.gateway import EtcdApi
from hraft.etcd.grpc import GrpcServer
from hraft.etcd.service import EtcdService
from hraft.http.messages import Request
from hraft.http.problems import Problem
from hraft.web.startup import StartupApi
from hraft.web.tree import node_api
from tests.support.web_doubles import FakeLeaseClock, FakeNode, SiteHarness

METHODS = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE", "M-SEARCH", "get", "?", "\xc4")


@pytest.fixture(scope="module")
def apis():
    """Return each API with routes. A mounted resource passes its requests to one of them."""
    node = FakeNode()
    etcd = EtcdService(node, FakeLeaseClock(node))
    served = SiteHarness(
        node=node, extensions=lambda hub: [EtcdApi(etcd, hub)], http2=lambda api, hub: GrpcServer(api, etcd, hub)
    )
    return {"node": served.api, "grpc": served.api.http2.api, "own state machine": node_api(node, served.site)}


def duplicates(url_map):
    """Return the pairs of rules that Werkzeug 3.2 refuses. A rule without methods has all; parameter names do not count."""
    rules = [(re.sub(r"\w+>", ">", rule.rule), rule) for rule in url_map.iter_rules()]
    return [
        (first, second)
        for (first_urls, first), (second_urls, second) in combinations(rules, 2)
        if first_urls == second_urls
        if first.methods is None or second.methods is None or first.methods & second.methods
    ]


@pytest.mark.parametrize("name", ["node", "grpc", "own state machine"])
def test_no_two_rules_for_the_same_urls_share_a_method(apis, name):
    assert [] == duplicates(apis[name].resource.app.url_map)


def test_no_two_rules_of_a_starting_node_share_a_method():
    assert [] == duplicates(StartupApi.app.url_map)


def test_no_two_rules_of_one_part_share_a_method(apis):
    """The map of a part is built when its module is imported, and the tree would hide a repeated rule."""
    parts = {type(route.handler.__self__) for api in apis.values() for route in api.routes}
    assert [] == [pair for part in parts for pair in duplicates(part.app.url_map)]


@pytest.mark.parametrize("name", ["node", "grpc", "own state machine"])
def test_each_url_refuses_the_methods_that_it_lacks_and_names_its_own(apis, name):
    """No request falls through to a more general URL, such as that of unknown paths."""
    api, routes_by_path = apis[name], {}
    for route in api.routes:
        routes = routes_by_path.setdefault(re.sub(r"{\w+}", "x", route.path).encode(), {})
        routes.update(dict.fromkeys(["GET", "HEAD"] if route.method == "GET" else [route.method], route))
    for path, routes in routes_by_path.items():
        for method in METHODS:
            request = Request(method.encode("latin-1"), path, b"", b"")
            route, handler = api.find(request.method, path)
            if method in routes:
                assert routes[method] is route
                continue
            with pytest.raises(Problem) as refusal:
                handler(request)
            response = refusal.value.response(request.method)
            assert 405 == response.status, (method, path)
            assert ", ".join(sorted(routes)).encode() == dict(response.headers + response.varying)[b"Allow"]


@pytest.mark.parametrize("method", METHODS)
def test_an_unknown_path_is_not_found_with_any_method(apis, method):
    assert 404 == apis["node"].resource.respond(Request(method.encode("latin-1"), b"/nonesuch", b"", b"")).status
