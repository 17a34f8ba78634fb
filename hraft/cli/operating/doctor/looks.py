"""Asks each node for its status, its metrics and its users."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from email.utils import parsedate_to_datetime
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, DeferredList

from hraft.cli.operating.unreached_members import indirect, is_online, responses_behind, statuses_behind, with_contacts
from hraft.client.client import Client
from hraft.client.errors import ClientError, Forbidden, LoginNeeded
from hraft.client.results import ClusterView
from hraft.client.routing.caller import Caller
from hraft.client.routing.urls import parse_endpoint
from hraft.client.wire.encoding import read_cluster, read_object
from hraft.client.wire.messages import Response
from hraft.net.addresses import url_of

#: A metric without labels, or about certificates. The others are not needed here.
_METRIC = re.compile(r"^(\w+|hraft_certificate_\w+\{.*\}) (-?[0-9]+(?:\.[0-9]+)?(?:e[+-][0-9]+)?)$", re.MULTILINE)
#: The name of the node that has sent the metrics.
_SENDER = re.compile(r'^hraft_build_info\{.*\bnode="([^"\\]*)"', re.MULTILINE)


class Login(NamedTuple):
    """A user who can log in at a node, as /v1/users lists it."""

    hash: str
    is_in_file: bool
    tokens_count: int


@dataclass(frozen=True, slots=True)
class Look:
    """The state of one node. `status` is the response of /v1/status; if there is none, it is empty and `error` has the reason.

    `clock_ahead_seconds` is the difference between its wall clock and the local one, or None if unknown. `view` is the cluster as
    this node reports it. `logins` has the users who can log in there. It is None if authentication is off, or if only an
    admin may see them. `is_online`: the leader has contact with a member that this command cannot reach. `is_shared`: several
    nodes respond at `url`.
    """

    name: str
    url: str
    error: str = ""
    is_refusal: bool = False
    status: dict[str, Any] = field(default_factory=dict)
    view: ClusterView | None = None
    metrics: dict[str, float] = field(default_factory=dict)
    clock_ahead_seconds: float | None = None
    logins: dict[str, Login] | None = None
    is_online: bool = False
    is_shared: bool = False

    @property
    def removed_index(self) -> int | None:
        """Index of the entry that removed this node from the cluster; None if it was not removed."""
        index: int | None = self.status.get("removed_index")
        return index


async def look_at_all(client: Client, caller: Caller, endpoints: str, wall: Callable[[], float]) -> list[Look]:
    """Request the state of the given endpoints, separated by commas, and then of all other members.

    `wall` returns the wall clock time. Errors of a node are part of the result. Raises BadAddress for an invalid endpoint.
    """
    named = [parse_endpoint(text.strip()) for text in endpoints.split(",") if text.strip()]
    asked = await _together(client, {url: url for url in named}, wall)
    # Two endpoints may lead to the same node.
    looks = list({(look.status.get("cluster_id"), look.name): look for look in await _behind(caller, asked)}.values())
    there = [look for look in looks if look.view is not None and look.removed_index is None]
    if not there:
        return looks
    main = of_main_cluster(there)
    known = {look.name for look in looks if look.status.get("cluster_id") == main[0].status["cluster_id"]}
    members = [member for look in main if look.view is not None for member in look.view.members]
    missing = {member.node_id: url_of(member.http_address) for member in members if member.http_address}
    urls = {look.url for look in looks}
    more = {node_id: url for node_id, url in missing.items() if node_id not in known and url not in urls}
    looks += await _together(client, more, wall)
    silent = {member.node_id for member in members} - known - missing.keys()
    looks += [Look(node_id, "", "no member that responded has its HTTP address") for node_id in sorted(silent)]
    return await _with_online(client, caller, looks, main[0])


def of_main_cluster(there: Sequence[Look]) -> list[Look]:
    """Return the nodes of the cluster with the most members. A node that has lost its data may have created another one."""
    largest = max(there, key=lambda look: 0 if look.view is None else len(look.view.members))
    return [look for look in there if look.status["cluster_id"] == largest.status["cluster_id"]]


async def _behind(caller: Caller, asked: Sequence[Look]) -> list[Look]:
    """Replace each look through a load balancer, whose parts are from different nodes, with one for each node behind it."""
    looks = []
    for look in asked:
        if look.view is None or not indirect([look.url], look.view):
            looks.append(look)
            continue
        statuses = await statuses_behind(caller, look.url, look.view)
        if len(statuses) < 2:
            looks.append(look)
            continue
        views = {look.view.cluster_id: look.view}
        for response in await responses_behind(caller, look.url, "/v1/cluster", look.view):
            view = read_cluster(response.body)
            views[view.cluster_id] = view
        metrics = {}
        for response in await responses_behind(caller, look.url, "/metrics", look.view):
            if sender := _SENDER.search(response.body.decode("utf-8", "replace")):
                metrics[sender[1]] = _numbers(response)
        for status in statuses:
            name = status["me"]["id"]
            seen = views.get(status["cluster_id"], ClusterView(status["cluster_id"], status["term"], None, ()))
            looks.append(Look(name, look.url, status=status, view=seen, metrics=metrics.get(name, {}), is_shared=True))
    return looks


async def _with_online(client: Client, caller: Caller, looks: Sequence[Look], source: Look) -> list[Look]:
    """Ask the cluster of `source` about the members that have not responded, and mark those that its leader has contact with."""
    assert source.view is not None
    cluster_id = source.status["cluster_id"]
    reached = {look.name for look in looks if look.status.get("cluster_id") == cluster_id}
    unreached = [member.node_id for member in source.view.members if member.node_id not in reached]
    if not unreached:
        return list(looks)
    view = await with_contacts(client, caller, source.url, source.view, unreached)
    online = {member.node_id for member in view.members if member.node_id in unreached and is_online(member)}
    # The name of an endpoint that has failed is its URL, so it stays a problem.
    return [
        replace(look, view=view) if look.status.get("cluster_id") == cluster_id else replace(look, is_online=look.name in online)
        for look in looks
    ]


async def _together(client: Client, urls: dict[str, str], wall: Callable[[], float]) -> list[Look]:
    asked = [Deferred.fromCoroutine(_look(client, name, url, wall)) for name, url in urls.items()]
    answers: list[tuple[bool, Look]] = await DeferredList(asked, fireOnOneErrback=True)
    return [look for _, look in answers]


async def _look(client: Client, name: str, url: str, wall: Callable[[], float]) -> Look:
    try:
        status = await client.status(url)
        view = await client.cluster(url)
        metrics, ahead_seconds = await _metrics(client, url, wall)
        logins = await _logins(client, url) if status.get("auth") else None
        name = status["me"]["id"]
    except (ClientError, KeyError, TypeError) as error:
        is_refusal = isinstance(error, LoginNeeded | Forbidden)
        return Look(name, url, " ".join(str(error).removeprefix(f"{name}: ").split()) or repr(error), is_refusal)
    return Look(name, url, status=status, view=view, metrics=metrics, clock_ahead_seconds=ahead_seconds, logins=logins)


async def _logins(client: Client, url: str) -> dict[str, Login] | None:
    try:
        answer = await client.ask("GET", "/v1/users", endpoint=url)
    except ClientError:
        return None
    # Those in the file come last, and replace others of the same name.
    users = read_object(answer.body)["users"]
    return {user["user"]: Login(user["hash"], user["is_in_file"], user["tokens_count"]) for user in users}


async def _metrics(client: Client, url: str, wall: Callable[[], float]) -> tuple[dict[str, float], float | None]:
    began_at = wall()
    try:
        answer = await client.ask("GET", "/metrics", endpoint=url)
    except ClientError:
        return {}, None
    middle = (began_at + wall()) / 2
    return _numbers(answer), _ahead(answer.headers.get("date", ""), middle)


def _numbers(metrics: Response) -> dict[str, float]:
    return {name: float(value) for name, value in _METRIC.findall(metrics.body.decode("utf-8", "replace"))}


def _ahead(date: str, middle: float) -> float | None:
    """Return how far the time in a Date header is ahead. The header is rounded down to seconds, so add half a second."""
    try:
        return parsedate_to_datetime(date).timestamp() + 0.5 - middle
    except (TypeError, ValueError):
        return None
