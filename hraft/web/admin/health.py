"""/livez and /readyz: health checks for Kubernetes and load balancers, all together or one by name.

A result has the status 200 or 503. Its body has one line of text per check if a check fails or `verbose` is set, and is "ok"
otherwise.
"""

from collections.abc import Callable, Iterable
from typing import Final

from klein import Klein

from hraft.execution.permissions import OPEN
from hraft.execution.plans import Call, Plan
from hraft.http.messages import TEXT, Request, Response, headers_of
from hraft.http.problems import Problem
from hraft.node import NodeService
from hraft.node.health import Check
from hraft.web.parameters import Flag, QueryParameters, Words
from hraft.web.routing import Endpoint

_VERBOSE: Final = Flag("verbose", "list all checks, even if they succeed")
_EXCLUDE: Final = Words("exclude", "names of checks to ignore, separated by commas or in repeated parameters")
_ALL: Final = QueryParameters((_VERBOSE, _EXCLUDE))
_ONE: Final = QueryParameters((_VERBOSE,))
#: Maps names of etcd health checks to the equivalent hraft checks, of which the first that exists is used. etcd's `non_learner`
#: is handled separately, by `_non_learner`.
_ETCD_NAMES: Final = {"linearizable_read": ("quorum",), "serializable_read": ("running", "ping"), "data_corruption": ("state",)}
#: Maps the name of each etcd health check to the hraft checks that are skipped if a probe excludes that name. `linearizable_read`
#: covers all three checks that fail while there is no leader. `non_learner` covers none, because no hraft check fails for being a
#: learner.
_ETCD_EXCLUSIONS: Final = {**_ETCD_NAMES, "linearizable_read": ("leader", "quorum", "applied"), "non_learner": ()}
_HEADERS: Final = headers_of(TEXT)


def _declared(summary: str, parameters: QueryParameters, problems: tuple[str, ...] = ()) -> Endpoint:
    return Endpoint(OPEN, summary, parameters, None, {200: bytes, 503: bytes}, problems, is_open_after_removal=True)


class HealthApi:
    """Serves the health checks of a node."""

    app = Klein()

    @app.route("/livez", methods=["GET"])
    @_declared("Whether this process works; restart it if this fails", _ALL)
    def livez(self, request: Request) -> Plan[Response]:
        return _all_checks(request, lambda node: node.liveness())

    @app.route("/livez/<check>", methods=["GET"])
    @_declared("One check of /livez", _ONE, ("not_found",))
    def livez_check(self, request: Request, check: bytes) -> Plan[Response]:
        return _one_check(request, check, lambda node: node.liveness())

    @app.route("/readyz", methods=["GET"])
    @_declared("Whether this node can serve requests", _ALL)
    def readyz(self, request: Request) -> Plan[Response]:
        return _all_checks(request, lambda node: node.readiness())

    @app.route("/readyz/<check>", methods=["GET"])
    @_declared("One check of /readyz", _ONE, ("not_found",))
    def readyz_check(self, request: Request, check: bytes) -> Plan[Response]:
        if check == b"non_learner":
            return _one_check(request, check, _non_learner)
        return _one_check(request, check, lambda node: node.readiness())


def _non_learner(node: NodeService) -> tuple[Check, ...]:
    """Run etcd's `non_learner` check, which passes only on a voter. /readyz omits it, because hraft learners serve clients."""
    if node.node_id in node.status().configuration.voters:
        return (Check("non_learner", True),)
    return (Check("non_learner", False, "this node is not a voter"),)


def _all_checks(request: Request, checks_of: Callable[[NodeService], tuple[Check, ...]]) -> Plan[Response]:
    query = _ALL.of(request)
    is_verbose, excluded = _VERBOSE.of(query), _EXCLUDE.of(query)
    return Call(lambda node: health_response(request.path, checks_of(node), is_verbose, excluded))


def _one_check(request: Request, check: bytes, checks_of: Callable[[NodeService], tuple[Check, ...]]) -> Plan[Response]:
    is_verbose = _VERBOSE.of(_ONE.of(request))
    return Call(lambda node: health_response(request.path, one_check(check, checks_of(node)), is_verbose))


def one_check(segment: bytes, checks: Iterable[Check]) -> tuple[Check, ...]:
    """Return the check named by the last segment of a path. Raise Problem if it does not exist."""
    by_name = {check.name: check for check in checks}
    name = segment.decode("utf-8", "replace")
    name = next((own for own in _ETCD_NAMES.get(name, ()) if own in by_name), name)
    if name not in by_name:
        raise Problem(404, "not_found", f"unknown check {name[:40]!r}; available: {', '.join(by_name)}")
    return (by_name[name],)


def health_response(path: bytes, checks: Iterable[Check], is_verbose: bool, excluded: Iterable[str] = ()) -> Response:
    """Return the result of the checks, with one line per check if `is_verbose` or if a check fails.

    Unknown names in `excluded` only cause a warning, because the same probe may be used with several releases.
    """
    by_name = {check.name: check for check in checks}
    unknown = sorted(set(excluded) - set(by_name) - set(_ETCD_EXCLUSIONS))
    ignored = set(excluded)
    for name in excluded:
        ignored.update(_ETCD_EXCLUSIONS.get(name, ()))
    counted = [check for name, check in by_name.items() if name not in ignored]
    is_well = all(check.is_ok for check in counted)
    if is_well and not is_verbose:
        return Response(200, _HEADERS, b"ok\n")
    lines = [_line(check) if check in counted else f"[+] {name} excluded: ok" for name, check in by_name.items()]
    lines += [f"warn: unknown check {name[:40]!r} to exclude" for name in unknown[:1]]
    lines += [f"{path[1:].decode('utf-8', 'replace')} check {'passed' if is_well else 'failed'}", ""]
    return Response(200 if is_well else 503, _HEADERS, "\n".join(lines).encode())


def _line(check: Check) -> str:
    sign, word = ("+", "ok") if check.is_ok else ("-", "failed")
    return f"[{sign}] {check.name} {word}" + (f": {' '.join(check.words.split())}" if check.words else "")
