"""Collects the data for `hraft doctor`: requests each node's status, metrics and users, and finds nodes of other clusters."""

from __future__ import annotations

import re
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field, replace
from email.utils import parsedate_to_datetime
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred, DeferredList

from hraft.cli.operating.claims import Claim, claim_at, claim_without_login, cluster_name, read_claim, read_without_login
from hraft.cli.operating.unreached_members import indirect, is_online, responses_behind, statuses_behind, with_contacts
from hraft.client.client import Client
from hraft.client.errors import ClientError, Forbidden, LoginNeeded, Refused
from hraft.client.results import ClusterView, Member
from hraft.client.routing.caller import Caller
from hraft.client.routing.clusters import has_same_ids
from hraft.client.routing.urls import parse_endpoint
from hraft.client.wire.encoding import read_cluster, read_object
from hraft.client.wire.messages import Response
from hraft.errors import BadAddress
from hraft.net.addresses import url_of

#: Matches a Prometheus sample that has no labels, or that belongs to a certificate metric. The checks need no other samples.
_METRIC = re.compile(r"^(\w+|hraft_certificate_\w+\{.*\}) (-?[0-9]+(?:\.[0-9]+)?(?:e[+-][0-9]+)?)$", re.MULTILINE)
#: Extracts the node name from a /metrics response.
_SENDER = re.compile(r'^hraft_build_info\{.*\bnode="([^"\\]*)"', re.MULTILINE)
#: The command finds nodes in rounds: each round queries the addresses that the responses so far have named. This is the maximum
#: number of rounds. They reach (1) the members, (2) another cluster that the members have detected, (3) that cluster's members,
#: and (4) any addresses that its members report.
_ROUNDS_COUNT: Final = 4
#: At most this many addresses of other clusters are taken from the response of one node.
_OTHER_ADDRESSES_COUNT: Final = 32


class Login(NamedTuple):
    """A user who can log in at a node, as /v1/users lists it."""

    hash: str
    is_in_file: bool
    tokens_count: int


@dataclass(frozen=True, slots=True)
class NodeReport:
    """What `hraft doctor` has collected from one node, or the error of the attempt."""

    name: str
    url: str
    #: The reason why there is no `status`; empty if `status` is set.
    error: str = ""
    #: Whether the node has rejected the request because of missing or insufficient credentials.
    is_refusal: bool = False
    #: The response of /v1/status; empty if the request has failed.
    status: dict[str, Any] = field(default_factory=dict)
    #: The cluster as this node reports it.
    view: ClusterView | None = None
    metrics: dict[str, float] = field(default_factory=dict)
    #: How far the node's wall clock is ahead of the local clock; None if unknown.
    clock_ahead_seconds: float | None = None
    #: The users who can log in at this node. None if they were not listed, for example because authentication is off, or because
    #: the command lacks the admin credentials that are needed to list them.
    logins: dict[str, Login] | None = None
    #: True for a member that this command cannot reach, but that the leader has contact with.
    is_online: bool = False
    #: Whether several nodes respond at `url`, as behind a load balancer.
    is_shared: bool = False
    #: The node's response at /v1/discovery. It may be present even if the node refuses to return its status.
    claim: Claim | None = None
    #: Whether `url` was passed on the command line.
    is_endpoint: bool = True
    #: Whether the command must not send credentials to this node.
    is_anonymous: bool = False

    @property
    def cluster(self) -> str | None:
        """The name of the node's cluster, as in the header X-Hraft-Cluster; None if it is unknown."""
        if self.status:
            return cluster_name(self.status["cluster_id"])
        return None if self.claim is None else self.claim.cluster

    @property
    def has_leader(self) -> bool | None:
        """Whether the node has a leader; None if that is unknown."""
        # Prefer the /v1/discovery response (`claim`), because `status` may still name a leader that has just stopped.
        if self.claim is not None and self.claim.has_leader is not None:
            return self.claim.has_leader
        return bool(self.status["leader"]["id"]) if self.status else None

    @property
    def sole_voter_process_id(self) -> str:
        """The unique id of the node's running process if the node reports being its cluster's only voter; otherwise empty."""
        if self.claim is not None and self.claim.is_voter and self.claim.voters_count == 1:
            return self.claim.life
        return ""

    @property
    def removed_index(self) -> int | None:
        """Index of the entry that removed this node from the cluster; None if it was not removed."""
        index: int | None = self.status.get("removed_index")
        return index


async def collect_node_reports(client: Client, caller: Caller, endpoints: str, wall: Callable[[], float]) -> list[NodeReport]:
    """Request the state of the endpoints, of all other members, and of any other clusters that these nodes have detected.

    `endpoints` is a comma-separated list, and `wall` returns the wall clock time. If the status of a node cannot be fetched, the
    error is stored in that node's `NodeReport`. Raises BadAddress for an invalid endpoint.
    """
    named = list(dict.fromkeys(parse_endpoint(text.strip()) for text in endpoints.split(",") if text.strip()))
    asked = await _together([_look(client, caller, url, url, wall) for url in named])
    looks = _without_duplicates(await _expand_load_balancers(caller, asked))
    if not of_main_cluster(looks):
        return looks
    asked_urls = set(named)
    for _ in range(_ROUNDS_COUNT):
        names = {url: name for url, name in _further_urls(looks).items() if url not in asked_urls}
        asked_urls.update(names)
        if _has_other_cluster(looks):
            requests = [_query_untrusted_node(client, caller, name, url, wall, asked) for url, name in names.items()]
        else:
            requests = [_look(client, caller, name, url, wall) for url, name in names.items()]
        found = [replace(look, is_endpoint=False) for look in await _together(requests)]
        looks = _without_duplicates([*looks, *found])
        if not _has_other_cluster(looks):
            break
    main = of_main_cluster(looks)
    members = _members(main)
    with_address = {member.node_id for member in members if member.http_address} | {look.name for look in main}
    for node_id in sorted({member.node_id for member in members} - with_address):
        looks.append(NodeReport(node_id, "", "no member that responded has its HTTP address", is_endpoint=False))
    return await _with_online(client, caller, looks, main)


def by_cluster(looks: Sequence[NodeReport]) -> list[list[NodeReport]]:
    """Group the nodes by cluster, leaving out those whose cluster is unknown.

    Nodes that were removed from their cluster are also left out, because their state is outdated.
    """
    clusters: dict[str, list[NodeReport]] = {}
    for look in looks:
        if look.cluster is not None and look.removed_index is None:
            clusters.setdefault(look.cluster, []).append(look)
    groups = []
    for nodes in clusters.values():
        # If the data directory of a cluster's only voter is copied, the nodes that run on the copies have the same cluster id.
        # But each is a separate cluster, so each gets its own group.
        copies = [look for look in nodes if look.sole_voter_process_id][1:]
        groups.append([look for look in nodes if look not in copies])
        groups += [[look] for look in copies]
    return groups


def of_main_cluster(looks: Sequence[NodeReport]) -> list[NodeReport]:
    """Choose the main cluster, which is checked in detail, and return those of its nodes that have returned a status.

    A cluster with a leader is preferred, then a cluster that responds at an endpoint from the command line, and then the cluster
    with the most members. The result is empty if no node that may receive credentials has returned a status.
    """

    def priority(nodes: list[NodeReport]) -> tuple[bool, bool, int]:
        members_count = len({member.node_id for member in _members(nodes)})
        return any(look.has_leader for look in nodes), any(look.is_endpoint for look in nodes), members_count

    groups = [[look for look in nodes if look.status and not look.is_anonymous] for nodes in by_cluster(looks)]
    return max(filter(None, groups), key=priority, default=[])


def to_check(looks: Sequence[NodeReport]) -> list[NodeReport]:
    """Return the nodes to check in detail: the endpoints from the command line, and the members of the main cluster.

    The remaining nodes are used only by the split brain check. If `of_main_cluster` finds no main cluster, return all nodes.
    """
    main = of_main_cluster(looks)
    if not main:
        return list(looks)
    names = {member.node_id for member in _members(main)} - {look.name for look in main}
    checked = []
    for look in looks:
        is_member = look.name in names and look.cluster in (None, main[0].cluster)
        if look.is_endpoint or look in main or is_member:
            checked.append(look)
    return checked


def other_urls(looks: Sequence[NodeReport]) -> list[str]:
    """Return the URLs at which these nodes have detected other clusters. An invalid address is returned unchanged.

    Nodes that were removed from their cluster, or that must not receive credentials, are skipped.
    """
    urls = []
    for look in looks:
        if look.claim is None or look.is_anonymous or look.removed_index is not None:
            continue
        # For an address without a scheme, use the scheme of the node's own HTTP address, because the node has connected with that
        # scheme. The scheme of `look.url` may be that of a proxy.
        own_url = url_of(look.status.get("http_address") or look.url)
        scheme = own_url.partition("://")[0]
        for address in look.claim.other_addresses[:_OTHER_ADDRESSES_COUNT]:
            try:
                urls.append(parse_endpoint(address if "://" in address else f"{scheme}://{address}"))
            except BadAddress:
                urls.append(address)
    return urls


def _members(looks: Sequence[NodeReport]) -> list[Member]:
    return [member for look in looks if look.view is not None for member in look.view.members]


def _has_other_cluster(looks: Sequence[NodeReport]) -> bool:
    return len(by_cluster(looks)) > 1 or bool(other_urls(looks))


def _further_urls(looks: Sequence[NodeReport]) -> dict[str, str]:
    """Return the URLs to request next: those of members that have not responded yet, and those of other clusters.

    The result maps each URL to a name for use in messages.
    """
    names = {url: url for url in other_urls(looks)}
    # Process the main cluster last. If two clusters list the same address, the main cluster's name for it then wins.
    main = of_main_cluster(looks)
    for nodes in sorted(by_cluster(looks), key=lambda nodes: main[0] in nodes):
        known = {look.name for look in nodes}
        for member in _members([look for look in nodes if not look.is_anonymous]):
            if member.http_address and member.node_id not in known:
                names[url_of(member.http_address)] = member.node_id
    return names


def _without_duplicates(looks: Sequence[NodeReport]) -> list[NodeReport]:
    """Return only the first `NodeReport` for each node. There can be several, because two URLs may lead to the same node."""
    unique: dict[tuple[str | None, str, str], NodeReport] = {}
    for look in looks:
        process = look.url if look.cluster is None else look.sole_voter_process_id
        unique.setdefault((look.cluster, look.name, process), look)
    return list(unique.values())


async def _expand_load_balancers(caller: Caller, asked: Sequence[NodeReport]) -> list[NodeReport]:
    """Replace each report that was collected through a load balancer with one report for each node behind the balancer.

    The original is unusable, because its status, view and metrics may come from different nodes.
    """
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
        claims = {}
        for response in await responses_behind(caller, look.url, "/v1/discovery", look.view):
            if claim := read_claim(response):
                claims[claim.cluster, claim.node_id] = claim
        for status in statuses:
            name = status["me"]["id"]
            seen = views.get(status["cluster_id"], ClusterView(status["cluster_id"], status["term"], None, ()))
            node = NodeReport(name, look.url, status=status, view=seen, metrics=metrics.get(name, {}), is_shared=True)
            looks.append(replace(node, claim=claims.get((node.cluster or "", name))))
    return looks


async def _with_online(
    client: Client, caller: Caller, looks: Sequence[NodeReport], main: Sequence[NodeReport]
) -> list[NodeReport]:
    """Return `looks` with `is_online` set for each member that has not responded, but that the leader has contact with.

    `main` has the nodes of the main cluster. The first of them is asked for the leader's last contact with each member.
    """
    source = main[0]
    assert source.view is not None
    reached = {look.name for look in main}
    unreached = [member.node_id for member in source.view.members if member.node_id not in reached]
    if not unreached:
        return list(looks)
    view = await with_contacts(client, caller, source.url, source.view, unreached)
    online = {member.node_id for member in view.members if member.node_id in unreached and is_online(member)}
    # An endpoint that has failed is named by its URL, so it never matches a name in `online`, and is still reported as a problem.
    return [replace(look, view=view) if look in main else replace(look, is_online=look.name in online) for look in looks]


async def _together(requests: Sequence[Coroutine[Any, Any, NodeReport]]) -> list[NodeReport]:
    answers: list[tuple[bool, NodeReport]] = await DeferredList(
        list(map(Deferred.fromCoroutine, requests)), fireOnOneErrback=True
    )
    return [look for _, look in answers]


async def _look(client: Client, caller: Caller, name: str, url: str, wall: Callable[[], float]) -> NodeReport:
    try:
        status = await client.status(url)
        view = await client.cluster(url)
        metrics, ahead_seconds = await _metrics(client, url, wall)
        logins = await _logins(client, url) if status.get("auth") else None
        name = status["me"]["id"]
    except Refused as error:
        return replace(_failed(name, url, error), claim=await claim_at(caller, url))
    except (ClientError, KeyError, TypeError) as error:
        return _failed(name, url, error)
    look = NodeReport(name, url, status=status, view=view, metrics=metrics, clock_ahead_seconds=ahead_seconds, logins=logins)
    claim = await claim_at(caller, url)
    # Keep the /v1/discovery response only if it is from the same node as the status. Behind a load balancer, it may be from
    # another node.
    if claim is not None and (claim.cluster, claim.node_id) == (look.cluster, name):
        return replace(look, claim=claim)
    return look


async def _query_untrusted_node(
    client: Client, caller: Caller, name: str, url: str, wall: Callable[[], float], endpoints: Sequence[NodeReport]
) -> NodeReport:
    """Request the state of a node that may belong to another cluster, without leaking credentials to it.

    The node receives credentials only if its cluster comes from the same data as the cluster of one of the `endpoints`. If any
    endpoint uses TLS, credentials are not sent to a URL without TLS.
    """
    try:
        claim = await claim_without_login(caller, parse_endpoint(url))
    except (ClientError, BadAddress) as error:
        return _failed(name, url, error)
    is_related = any(each.cluster is not None and has_same_ids(each.cluster, claim.cluster) for each in endpoints)
    is_downgrade = not url.startswith("https:") and any(each.url.startswith("https:") for each in endpoints)
    if is_related and not is_downgrade:
        look = await _look(client, caller, name, url, wall)
    else:
        look = replace(await _query_without_login(caller, name, url), claim=claim, is_anonymous=True)
    return look if look.status else replace(look, claim=claim)


async def _query_without_login(caller: Caller, name: str, url: str) -> NodeReport:
    try:
        status = read_object(await read_without_login(caller, url, "/v1/status"))
        view = read_cluster(await read_without_login(caller, url, "/v1/cluster"))
        return NodeReport(status["me"]["id"], url, status=status, view=view)
    except (ClientError, KeyError, TypeError) as error:
        return _failed(name, url, error)


def _failed(name: str, url: str, error: Exception) -> NodeReport:
    is_refusal = isinstance(error, LoginNeeded | Forbidden)
    return NodeReport(name, url, " ".join(str(error).removeprefix(f"{name}: ").split()) or repr(error), is_refusal)


async def _logins(client: Client, url: str) -> dict[str, Login] | None:
    try:
        answer = await client.ask("GET", "/v1/users", endpoint=url)
    except ClientError:
        return None
    # The response lists the users from the node's user file last. So in this dict they override cluster users of the same name.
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
    """Return by how many seconds the time in a Date header is ahead of the local time `middle`; None if the header is invalid.

    The header is rounded down to whole seconds, so half a second is added to it.
    """
    try:
        return parsedate_to_datetime(date).timestamp() + 0.5 - middle
    except (TypeError, ValueError):
        return None
