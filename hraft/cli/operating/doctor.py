"""The subcommand doctor: finds problems of a running cluster or a data directory, and suggests solutions."""

from __future__ import annotations

import json
import os
import platform
import re
import stat
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from datetime import datetime, timezone
from email.utils import parsedate_to_datetime
from enum import IntEnum
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

import click
from twisted.internet.defer import Deferred, DeferredList

from hraft import __version__
from hraft.cli.backup.data_directory import Contents, held, read_contents, verdicts_of
from hraft.cli.operating.unreached_members import (
    has_quorum,
    indirect,
    is_online,
    responses_behind,
    statuses_behind,
    with_contacts,
)
from hraft.cli.printing import mebibytes, shown
from hraft.cli.reactor import run_in_reactor
from hraft.cli.session import Session, pass_session
from hraft.client.client import Client
from hraft.client.errors import ClientError, Forbidden, LoginNeeded
from hraft.client.results import ClusterView
from hraft.client.routing.caller import Caller
from hraft.client.routing.urls import parse_endpoint
from hraft.client.wire.encoding import read_cluster, read_object
from hraft.client.wire.messages import Response
from hraft.errors import BadAddress, DirectoryUnusable, HraftError, in_words
from hraft.limits import DISK_RESERVE_BYTES, FILES_COUNT, LEASES_COUNT, READY_LAG_ENTRIES_COUNT, SNAPSHOT_ENTRIES_COUNT
from hraft.net.addresses import Address, is_loopback, parse_address, url_of
from hraft.net.certificates import AUTHORITY_WORDS
from hraft.net.tls import CERTIFICATE_WARNING_SECONDS, renewal_advice
from hraft.operating_system import require_posix


class Level(IntEnum):
    """The severity of a finding. The highest one is the exit code of the command."""

    OK = 0
    #: It works, but will fail in a situation that is likely.
    WARNING = 1
    #: Something does not work, or data may be lost soon.
    PROBLEM = 2


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check. `subject` is the node or the place; `advice` is empty if there is nothing to do."""

    level: Level
    check: str
    subject: str
    _: KW_ONLY
    seen: str
    advice: str = ""


def worst(findings: Iterable[Finding]) -> Level:
    return max((finding.level for finding in findings), default=Level.OK)


# --- status of the nodes ----------------------------------------------------------------------------


_LABEL = re.compile(r'(\w+)=("(?:[^"\\]|\\.)*")')
#: A metric without labels, or about certificates. The others are not needed here.
_METRIC = re.compile(r"^(\w+|hraft_certificate_\w+\{.*\}) (-?[0-9]+(?:\.[0-9]+)?(?:e[+-][0-9]+)?)$", re.MULTILINE)
#: The name of the node that has sent the metrics.
_SENDER = re.compile(r'^hraft_build_info\{.*\bnode="([^"\\]*)"', re.MULTILINE)
#: The uses of a node's certificates: in the metrics, and in findings.
_CERTIFICATE_USES: Final = {"HTTPS": "HTTPS", "peers": "connections between nodes"}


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
    main = _main(there)
    known = {look.name for look in looks if look.status.get("cluster_id") == main[0].status["cluster_id"]}
    members = [member for look in main if look.view is not None for member in look.view.members]
    missing = {member.node_id: url_of(member.http_address) for member in members if member.http_address}
    urls = {look.url for look in looks}
    more = {node_id: url for node_id, url in missing.items() if node_id not in known and url not in urls}
    looks += await _together(client, more, wall)
    silent = {member.node_id for member in members} - known - missing.keys()
    looks += [Look(node_id, "", "no member that responded has its HTTP address") for node_id in sorted(silent)]
    return await _with_online(client, caller, looks, main[0])


def _main(there: Sequence[Look]) -> list[Look]:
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


# --- cluster ----------------------------------------------------------------------------------------


#: A follower that has not heard from its leader for this time serves old data.
AGE_MS: Final = 5_000


def findings_of_cluster(looks: Sequence[Look]) -> list[Finding]:
    """Return the results of all checks, causes before consequences."""
    # The state of a removed node is outdated, and would report a lost quorum.
    there = [look for look in looks if look.status and look.removed_index is None]
    findings = list(_reached(looks))
    if there:
        findings += _identity(there)
        # Nodes of other clusters do not count, even if they have the name of a member.
        there = _main(there)
        view = _best_view(there)
        for part in (_leader, _progress, _alarms, _users, _versions):
            findings += part(there)
        findings += [*_quorum(there, view), *_members(view)]
    return findings


def _best_view(there: Sequence[Look]) -> ClusterView:
    """Prefer the view of the leader, because only the leader has the progress of all members."""
    views = [look.view for look in sorted(there, key=lambda look: look.status["role"] != "leader") if look.view is not None]
    return views[0]


def _reached(looks: Sequence[Look]) -> Iterator[Finding]:
    for look in looks:
        if look.is_refusal:
            advice = "pass credentials with --user, --password-file or --token-file"
            yield Finding(Level.PROBLEM, "reachable", look.name, seen=f"it rejects the request: {look.error}", advice=advice)
        elif look.error and look.is_online and "expired" not in look.error:
            seen = f"online, but not checked, because this command cannot reach it: {look.error}"
            yield Finding(Level.OK, "reachable", look.name, seen=seen)
        elif look.error:
            yield Finding(Level.PROBLEM, "reachable", look.name, seen=look.error, advice=_advice_for(look.error))
        elif look.removed_index is not None:
            advice = "stop it, or pass the address of a current member: docs/membership.md#members"
            seen = f"it was removed from the cluster at index {look.removed_index}"
            yield Finding(Level.PROBLEM, "member", look.name, seen=seen, advice=advice)
        else:
            yield Finding(Level.OK, "reachable", look.name, seen=f"responds at {look.url}")


def _advice_for(error: str) -> str:
    """Return what to do about a failed connection."""
    if "our certificate has expired" in error:
        return "renew the certificate of --cert"
    if "certificate has expired" in error:
        return renewal_advice(AUTHORITY_WORDS if "authority's certificate" in error else "the certificate")
    if "certificate" in error or "TLS" in error:
        return "check --cacert, --cert and --key, and those of the node: docs/security.md#when-it-does-not-work"
    return "check its log; start it if it is not running, and check firewalls for its ports"


def _identity(there: Sequence[Look]) -> Iterator[Finding]:
    clusters = sorted({look.status["cluster_id"] for look in there})
    if len(clusters) > 1:
        names = {cluster: ", ".join(look.name for look in there if look.status["cluster_id"] == cluster) for cluster in clusters}
        seen = f"the nodes belong to {len(clusters)} clusters: {', '.join(f'{each} ({names[each]})' for each in clusters)}"
        yield Finding(
            Level.PROBLEM,
            "cluster",
            "all",
            seen=seen,
            advice="pass only endpoints of one cluster; check the nodes of a load balancer, "
            "and --join and the data directory of each",
        )


def _leader(there: Sequence[Look]) -> Iterator[Finding]:
    leaders = sorted({look.status["leader"]["id"] or "none" for look in there})
    terms = sorted({look.status["term"] for look in there})
    if leaders == ["none"]:
        advice = "start more voters and check that they can reach each other: docs/errors.md#hraftnoleader"
        yield Finding(Level.PROBLEM, "leader", "all", seen="no node that responds has a leader", advice=advice)
    elif len(leaders) > 1:
        told = "; ".join(f"{look.name} reports {look.status['leader']['id'] or 'none'}" for look in there)
        advice = (
            "repeat in a few seconds, since this is normal during an election; if it persists, some nodes cannot reach the others"
        )
        yield Finding(Level.PROBLEM, "leader", "all", seen=told, advice=advice)
    else:
        yield Finding(Level.OK, "leader", leaders[0], seen=f"leader in term {terms[-1]}, confirmed by all nodes")
    if len(terms) > 1:
        told = ", ".join(f"{look.name} {look.status['term']}" for look in there)
        yield Finding(
            Level.WARNING,
            "term",
            "all",
            seen=f"terms differ: {told}",
            advice="repeat in a few seconds; if it persists, a node cannot reach the others",
        )


def _apart(there: Sequence[Look]) -> set[str]:
    """Return the members that run, but take no part in Raft: they have lost entries, or the leader contradicts theirs."""
    alarms = [alarm for look in there for alarm in look.status.get("alarms") or ()]
    # The alarm of a comparison has hashes, and its members go on.
    told = [
        each for each in alarms if each["kind"] == "data_lost" or (each["kind"] == "state_differs" and not each.get("hashes"))
    ]
    return {member for alarm in told for member in alarm["members"]}


def _progress(there: Sequence[Look]) -> Iterator[Finding]:
    apart = _apart(there)  # Their alarms have better advice.
    there = [look for look in there if look.name not in apart]
    furthest_index = max((look.status["commit_index"] for look in there), default=0)
    for look in there:
        status = look.status
        behind_count, unapplied_count = furthest_index - status["commit_index"], status["commit_index"] - status["applied_index"]
        if max(behind_count, unapplied_count) > READY_LAG_ENTRIES_COUNT:
            seen = f"{behind_count} committed entries are missing, and {unapplied_count} more are not applied"
            advice = "it catches up if its disk and network are fast enough: docs/errors.md#hraftmemberlags"
            yield Finding(Level.WARNING, "lag", look.name, seen=seen, advice=advice)
        elif status["age_ms"] is None or status["age_ms"] > AGE_MS:
            age = "of unknown age" if status["age_ms"] is None else f"{status['age_ms'] / 1000:.0f} s old"
            advice = (
                "it has no contact with the leader: check that it can reach the Raft addresses of the other members, and "
                "they its own"
            )
            yield Finding(Level.WARNING, "age", look.name, seen=f"its data is {age}", advice=advice)
        else:
            yield Finding(
                Level.OK, "progress", look.name, seen=f"up to date, all {status['commit_index']} committed entries applied"
            )


def _quorum(there: Sequence[Look], view: ClusterView) -> Iterator[Finding]:
    voters = [member for member in view.members if member.is_voter]
    needed_count = len(voters) // 2 + 1
    names = {look.name for look in there}
    apart = _apart(there)
    heard = [member for member in voters if (member.node_id in names or is_online(member)) and member.node_id not in apart]
    seen = f"{len(heard)} of {len(voters)} voters online"
    spare_count = len(heard) - needed_count
    if spare_count < 0 and any(has_quorum(look.status) for look in there):
        seen = "the cluster has a quorum, but the nodes that respond do not report which voters are online"
        yield Finding(Level.WARNING, "quorum", "all", seen=seen, advice="run this command where it can reach the leader")
    elif spare_count < 0:
        # The nodes that respond may be a minority that is cut off, like this command.
        advice = (
            "check the other voters on their own machines, since they may have a quorum without this node, and start them: "
            "docs/errors.md#hraftnoleader"
        )
        yield Finding(Level.PROBLEM, "quorum", "all", seen=seen, advice=advice)
    elif len(voters) == 1:
        yield Finding(
            Level.WARNING,
            "quorum",
            "all",
            seen="a single voter: all data is lost if its disk fails",
            advice="add two more members",
        )
    elif spare_count == 0:
        advice = "restart or replace the missing voters: docs/membership.md#replacing-nodes"
        advice = advice if len(heard) < len(voters) else "add a third voter: a cluster of two tolerates no failure"
        yield Finding(Level.WARNING, "quorum", "all", seen=f"{seen}, tolerates no failure", advice=advice)
    else:
        yield Finding(
            Level.OK, "quorum", "all", seen=f"{seen}, tolerates {spare_count} {'failure' if spare_count == 1 else 'failures'}"
        )
    if len(voters) > 2 and len(voters) % 2 == 0:
        advice = "add or remove one voter: an even number tolerates no more failures than one voter less"
        yield Finding(Level.WARNING, "voters", "all", seen=f"the number of voters is even: {len(voters)}", advice=advice)


def _members(view: ClusterView) -> Iterator[Finding]:
    hosts = {member.node_id: _is_loopback(member.raft_address) for member in view.members}
    if any(hosts.values()) and not all(hosts.values()):
        for member in view.members:
            if hosts[member.node_id]:
                seen = f"its Raft address {member.raft_address} is only reachable on its own machine"
                advice = "restart it with --raddr-adv and --haddr-adv set to addresses that the other members can reach"
                yield Finding(Level.PROBLEM, "address", member.node_id, seen=seen, advice=advice)
    elif len(view.members) > 1 and all(hosts.values()):
        seen = "all members run on this machine: fine for a trial, but its failure stops the cluster"
        yield Finding(Level.OK, "address", "all", seen=seen)


def _alarms(there: Sequence[Look]) -> Iterator[Finding]:
    told: dict[tuple[str, str], Any] = {}
    for look in there:
        for alarm in look.status.get("alarms") or ():
            told.setdefault((alarm["kind"], ", ".join(alarm["members"])), alarm)
    for (kind, members), alarm in told.items():
        advice = f"{alarm['advice']} (docs/errors.md#{kind})"
        yield Finding(Level.PROBLEM, "alarm", members, seen=f"{kind}: {alarm['detail']}", advice=advice)


def _users(there: Sequence[Look]) -> Iterator[Finding]:
    """Compare the users, or without an admin's login the user files. The alarm `users_missing` reports members without one."""
    logins = {look.name: look.logins for look in there if look.logins is not None}
    if len(logins) == sum(bool(look.status.get("users_hash")) for look in there):
        different = []
        for name in sorted({name for users in logins.values() for name in users}):
            if difference := _difference({node: users.get(name, _NO_LOGIN) for node, users in logins.items()}):
                different.append(f"{name} ({difference})")
        if different:
            seen = f"users that are not the same on all nodes: {', '.join(different)}"
            advice = (
                "copy the same user file to all nodes; or move its users into the cluster with `hraft users import FILE`, except "
                "for one admin: docs/security.md#the-user-file"
            )
            yield Finding(Level.WARNING, "users", "all", seen=seen, advice=advice)
        return
    hashes = {look.name: look.status["users_hash"] for look in there if look.status.get("users_hash")}
    if len(set(hashes.values())) > 1:
        told = ", ".join(f"{name} {users_hash}" for name, users_hash in hashes.items())
        advice = "copy the same user file to all nodes, or removed users keep their access to some: docs/security.md#users"
        yield Finding(
            Level.WARNING, "users", "all", seen=f"the users of the nodes differ, by their hashes: {told}", advice=advice
        )


_NO_LOGIN: Final = Login("", False, 0)


def _difference(by_node: dict[str, Login]) -> str:
    """Return where a user differs from most nodes; empty if it is the same on all."""
    groups: dict[str, list[str]] = {}
    for node, login in sorted(by_node.items()):
        groups.setdefault(login.hash, []).append(node)
    if len(groups) == 1:
        return ""
    most, *others = sorted(groups.values(), key=len, reverse=True)
    files = sorted(node for node, login in by_node.items() if login.is_in_file)
    if others == [files]:
        return f"in the file of {' and '.join(files)}"

    def tokens(nodes: list[str]) -> str:
        login = by_node[nodes[0]]
        return "missing" if login == _NO_LOGIN else f"{login.tokens_count} token{'' if login.tokens_count == 1 else 's'}"

    usual, other, names = by_node[most[0]], by_node[others[0][0]], " and ".join(others[0])
    if len(others) > 1 or len(others[0]) == len(most) or usual == _NO_LOGIN:
        return "; ".join(f"{tokens(nodes)} on {' and '.join(nodes)}" for nodes in groups.values())
    if other == _NO_LOGIN:
        return f"missing on {names}"
    if other.tokens_count == usual.tokens_count:
        return f"differs on {names}"
    return f"differs on {names}, where it has {tokens(others[0])} instead of {usual.tokens_count}"


def _versions(there: Sequence[Look]) -> Iterator[Finding]:
    versions = sorted({look.status["version"] for look in there})
    if len(versions) > 1:
        told = ", ".join(f"{look.name} {look.status['version']}" for look in there)
        advice = "finish the upgrade: docs/operating.md#upgrading"
        yield Finding(Level.WARNING, "version", "all", seen=f"versions differ: {told}", advice=advice)
    else:
        yield Finding(Level.OK, "version", "all", seen=f"hraft {versions[0]}")


def _is_loopback(text: str) -> bool:
    try:
        address: Address = parse_address(text)
    except BadAddress:
        return False
    return is_loopback(address)


# --- machines ---------------------------------------------------------------------------------------


#: About ten times the space that the log needs between two snapshots, so that there is time to react.
LOW_DISK_BYTES: Final = 10 * DISK_RESERVE_BYTES
CLOCK_SECONDS: Final = 3.0
_OPEN_SHARE: Final = 0.8
#: The share of the quota, and of the leases, from which an alert fires, too.
_QUOTA_SHARE: Final = 0.8


def findings_of_machines(looks: Sequence[Look], has_login: bool, wall: Callable[[], float]) -> list[Finding]:
    """Check disks, open files, clocks, certificates and access. `wall` returns the wall clock time.

    With `has_login`, requests contain credentials, so that a response does not show whether authentication is required.
    """
    found: list[Finding] = []
    for look in looks:
        if look.status:
            for part in (_disk(look), _quota(look), _leases(look), _open_files(look), _clock(look), _certificates(look, wall())):
                found += part
    return [*found, *_way(looks, has_login)]


def _disk(look: Look) -> Iterator[Finding]:
    free_bytes = look.metrics.get("hraft_disk_free_bytes")
    if free_bytes is None:
        return
    reserve_bytes = look.metrics.get("hraft_disk_reserve_bytes", DISK_RESERVE_BYTES)
    seen = f"{mebibytes(free_bytes)} free disk space"
    advice = "free disk space: docs/errors.md#disk_full"
    if free_bytes <= reserve_bytes:
        seen += f", writes are rejected below {mebibytes(reserve_bytes)}"
        yield Finding(Level.PROBLEM, "disk", look.name, seen=seen, advice=advice)
    elif free_bytes < LOW_DISK_BYTES:
        yield Finding(Level.WARNING, "disk", look.name, seen=seen, advice=advice)
    else:
        yield Finding(Level.OK, "disk", look.name, seen=seen)
    errors_count = look.metrics.get("hraft_disk_errors_total", 0)
    if errors_count:
        seen = f"{errors_count:.0f} disk errors since the node was started"
        yield Finding(Level.WARNING, "disk", look.name, seen=seen, advice="see docs/errors.md#hraftdiskerrors")


def _quota(look: Look) -> Iterator[Finding]:
    size_bytes, quota_bytes = look.metrics.get("hraft_store_size_bytes"), look.metrics.get("hraft_store_quota_bytes")
    if size_bytes is None or not quota_bytes:
        return
    percent = 100 * size_bytes // quota_bytes
    seen = f"the store uses {mebibytes(size_bytes)} of its quota of {mebibytes(quota_bytes)} ({percent:.0f} %)"
    if size_bytes < _QUOTA_SHARE * quota_bytes:
        yield Finding(Level.OK, "quota", look.name, seen=seen)
    else:
        level = Level.WARNING if size_bytes < quota_bytes else Level.PROBLEM
        advice = "find the largest prefixes with `hraft du` and delete keys, or raise the quota: docs/errors.md#quota_exceeded"
        yield Finding(level, "quota", look.name, seen=seen, advice=advice)


def _leases(look: Look) -> Iterator[Finding]:
    count = look.metrics.get("hraft_store_granted_leases", 0)
    if count >= _QUOTA_SHARE * LEASES_COUNT:
        seen = f"{count:.0f} of {LEASES_COUNT} leases are in use, and each lock needs one"
        yield Finding(Level.WARNING, "leases", look.name, seen=seen, advice="revoke leases: docs/errors.md#hraftleasesrunout")


def _open_files(look: Look) -> Iterator[Finding]:
    most, opened = look.metrics.get("process_max_fds"), look.metrics.get("process_open_fds", 0)
    if most is None:
        return
    seen = f"{opened:.0f} of {most:.0f} file descriptors in use"
    if most < FILES_COUNT or opened > _OPEN_SHARE * most:
        advice = f"raise the limit (LimitNOFILE= in the unit, ulimit -n) to {FILES_COUNT} or more: docs/operating.md#open-files"
        yield Finding(Level.WARNING, "open files", look.name, seen=seen, advice=advice)
    else:
        yield Finding(Level.OK, "open files", look.name, seen=seen)


def _clock(look: Look) -> Iterator[Finding]:
    """Check the wall clock. Raft does not depend on it, but certificates and the times in logs do."""
    ahead_seconds = look.clock_ahead_seconds
    if ahead_seconds is None:
        return
    if abs(ahead_seconds) > CLOCK_SECONDS:
        seen = (
            f"its clock is {abs(ahead_seconds):.0f} s {'ahead of' if ahead_seconds > 0 else 'behind'} the clock of this machine"
        )
        advice = "synchronize both clocks with NTP: certificates and log times depend on them, although Raft does not"
        yield Finding(Level.WARNING, "clock", look.name, seen=seen, advice=advice)
    else:
        yield Finding(Level.OK, "clock", look.name, seen="differs from this machine by at most a few seconds")
    jumps_count = look.metrics.get("hraft_clock_jumps_total", 0)
    if jumps_count:
        seen = f"its clock has jumped {jumps_count:.0f} times since the node was started"
        yield Finding(Level.WARNING, "clock", look.name, seen=seen, advice="see docs/errors.md#hraftclockjumped")


def _certificates(look: Look, now: float) -> Iterator[Finding]:
    details = {labels["use"]: labels for labels in _labels(look, "hraft_certificate_info")}
    for label, use in _CERTIFICATE_USES.items():
        expires_at = look.metrics.get(f'hraft_certificate_expires_timestamp_seconds{{use="{label}"}}')
        if expires_at is None:
            continue
        found = details.get(label, {})  # Nodes up to 0.3 report only the time.
        if error := found.get("error"):
            seen = f"it cannot use its certificate files for {use}: {error}"
            advice = "correct the files; until then, the node uses the old certificates, and does not start again"
            yield Finding(Level.PROBLEM, "certificate", look.name, seen=seen, advice=advice)
        first = found.get("expires_first", "its certificate")
        until = f"{datetime.fromtimestamp(expires_at, timezone.utc):%Y-%m-%d %H:%M} UTC"
        if expires_at <= now:
            seen = f"for {use}, {first} expired at {until}: new connections fail"
            yield Finding(Level.PROBLEM, "certificate", look.name, seen=seen, advice=renewal_advice(first))
        elif expires_at - now <= CERTIFICATE_WARNING_SECONDS:
            seen = f"for {use}, {first} expires at {until}"
            yield Finding(Level.WARNING, "certificate", look.name, seen=seen, advice=renewal_advice(first))
        else:
            yield Finding(Level.OK, "certificate", look.name, seen=f"its certificate for {use} is valid until {until}")


def _labels(look: Look, metric: str) -> Iterator[dict[str, str]]:
    """Return the labels of each sample of a metric. Their escapes are a subset of those of JSON."""
    for sample in look.metrics:
        if sample.startswith(f"{metric}{{"):
            yield {name: json.loads(value, strict=False) for name, value in _LABEL.findall(sample)}


def _way(looks: Sequence[Look], has_login: bool) -> Iterator[Finding]:
    for look in looks:
        parts = urlsplit(look.url)
        if not look.status or _is_here(parts.netloc):
            continue
        if parts.scheme != "https":
            seen = f"{look.url}: HTTP traffic is not encrypted: it can be read and modified on the network"
            yield Finding(
                Level.WARNING, "encryption", look.name, seen=seen, advice="enable TLS with --cert and --key: docs/security.md"
            )
        # Nodes before 0.2 do not report whether they have users.
        if not look.status.get("auth", has_login):
            advice = "enable authentication with --auth: docs/security.md"
            yield Finding(Level.WARNING, "users", look.name, seen=f"{look.url} requires no authentication", advice=advice)


def _is_here(place: str) -> bool:
    try:
        return is_loopback(parse_address(place))
    except BadAddress:
        return False


# --- data directory ---------------------------------------------------------------------------------
#
# While a node uses the directory, the contents of its files are not checked, because they change.


_DAY_SECONDS: Final = 24 * 3600
#: Types of file systems -> why they are unsuitable for a log.
_FORGETFUL: Final = dict.fromkeys(("tmpfs", "ramfs", "devtmpfs"), "it is stored in memory and lost when the machine stops")
_REMOTE: Final = dict.fromkeys(
    ("nfs", "nfs4", "cifs", "smb3", "fuse.sshfs", "9p", "ceph", "fuse.glusterfs"),
    "it is a network file system: fsync is slow, and may not be reliable",
)
_LAYERED: Final = dict.fromkeys(("overlay", "aufs"), "it is the writable layer of a container and is deleted with it")
_UNFIT: Final = {**_FORGETFUL, **_REMOTE, **_LAYERED}


def findings_of_directory(directory: str, wall: Callable[[], float], mounts: str = "/proc/self/mounts") -> list[Finding]:
    """Return the results of all checks. `wall` returns the wall clock time; `mounts` is the system's table of file systems."""
    path = os.path.abspath(os.path.expanduser(directory))
    if not os.path.isdir(path):
        return [Finding(Level.PROBLEM, "directory", path, seen="not a directory", advice="pass the data directory of a node")]
    try:
        return [*_rights(path), *_file_system(path, mounts), *_room(path), *_contents(path, wall)]
    except OSError as error:
        return [
            Finding(Level.PROBLEM, "directory", path, seen=in_words(error), advice="run this command as the user of the node")
        ]


def _rights(path: str) -> Iterator[Finding]:
    found = os.stat(path)
    mode = stat.S_IMODE(found.st_mode)
    lock = f"{path}/lock"
    node_user_id = os.stat(lock).st_uid if os.path.exists(lock) else found.st_uid
    if os.geteuid() not in (0, node_user_id):
        advice = "run this command as the user of the node"
        yield Finding(Level.WARNING, "rights", path, seen="it belongs to another user", advice=advice)
    elif found.st_uid != node_user_id:
        yield _rights_of_volume(path, mode)
    elif mode & 0o077:
        seen = f"other users can access it (mode {mode:04o}), and it contains all keys and values"
        yield Finding(Level.WARNING, "rights", path, seen=seen, advice=f"chmod 700 {path}")
    else:
        yield Finding(Level.OK, "rights", path, seen="only its owner can access it")


def _rights_of_volume(path: str, mode: int) -> Finding:
    """Check a directory that the node uses but does not own, such as a volume with the fsGroup of Kubernetes.

    The node may not change its mode, and mode 700 would lock the node out. So the files in it must protect the data.
    """
    if mode & stat.S_IWOTH:
        seen = f"all users can replace the files in it (mode {mode:04o})"
        advice = f"as its owner, give it to the group of the node, and run chmod g+rwx,o-rwx {path}"
        return Finding(Level.WARNING, "rights", path, seen=seen, advice=advice)
    readable = []
    for entry in os.scandir(path):
        with suppress(FileNotFoundError):  # A running node deletes files.
            if entry.stat().st_mode & stat.S_IRWXO:
                readable.append(entry.path)
    if readable and mode & stat.S_IXOTH:
        seen = "all users can access files in it, and it contains all keys and values"
        return Finding(Level.WARNING, "rights", path, seen=seen, advice=f"chmod o-rwx {' '.join(sorted(readable))}")
    return Finding(Level.OK, "rights", path, seen="only the node, its group and the owner of the directory can access its files")


def _file_system(path: str, mounts: str) -> Iterator[Finding]:
    kind = _kind_of_file_system(path, mounts)
    if kind in _UNFIT:
        advice = "store the data on a local disk"
        yield Finding(Level.WARNING, "file system", path, seen=f"{kind}: {_UNFIT[kind]}", advice=advice)
    elif kind:
        yield Finding(Level.OK, "file system", path, seen=kind)


def _kind_of_file_system(path: str, mounts: str) -> str:
    """Return the type of the file system; empty if the system has no such table."""
    real = os.path.realpath(path)
    best, kind = "", ""
    try:
        with open(mounts, encoding="utf-8", errors="replace") as table:
            for line in table:
                fields = line.split(" ")
                if len(fields) < 3:
                    continue
                point = fields[1].replace("\\040", " ").rstrip("/")
                # A later mount hides an earlier one at the same path.
                if (real == point or real.startswith(f"{point}/")) and len(point) >= len(best):
                    best, kind = point, fields[2]
    except OSError:
        return ""
    return kind


def _room(path: str) -> Iterator[Finding]:
    disk = os.statvfs(path)
    free_bytes = disk.f_bavail * disk.f_frsize
    seen, advice = f"{mebibytes(free_bytes)} free", "free disk space: docs/errors.md#disk_full"
    if free_bytes <= DISK_RESERVE_BYTES:
        seen += f", writes are rejected below {mebibytes(DISK_RESERVE_BYTES)}"
        yield Finding(Level.PROBLEM, "room", path, seen=seen, advice=advice)
    elif free_bytes < LOW_DISK_BYTES:
        yield Finding(Level.WARNING, "room", path, seen=seen, advice=advice)
    else:
        yield Finding(Level.OK, "room", path, seen=seen)
    if disk.f_files and not disk.f_favail:
        yield Finding(Level.PROBLEM, "room", path, seen="cannot create files: no free inodes", advice="delete files on this disk")


def _contents(path: str, wall: Callable[[], float]) -> Iterator[Finding]:
    try:
        with held(path):
            contents = read_contents(path)
    except DirectoryUnusable as error:
        if "in use" in str(error):
            yield Finding(Level.OK, "lock", path, seen="in use by a running node, so its contents were not checked")
            return
        yield Finding(
            Level.PROBLEM, "contents", path, seen=str(error), advice="pass the data directory of a node, or replace this node"
        )
        return
    except HraftError as error:
        yield Finding(Level.PROBLEM, "contents", path, seen=str(error), advice=f"run hraft log verify {path}")
        return
    yield Finding(Level.OK, "lock", path, seen="not in use by a node")
    verdicts = verdicts_of(contents)
    for verdict in verdicts:
        yield Finding(
            Level.PROBLEM if verdict.is_damage else Level.WARNING, "contents", path, seen=verdict.problem, advice=verdict.advice
        )
    if not any(verdict.is_damage for verdict in verdicts):
        yield Finding(Level.OK, "contents", path, seen=_in_short(contents))
    yield from _snapshot(path, contents, wall)


def _in_short(contents: Contents) -> str:
    size_bytes = sum(segment.size_bytes for segment in contents.segments)
    whose = f"node {contents.identity.node_id} of cluster {contents.identity.cluster_id}"
    count = len(contents.segments)
    log = f"{len(contents.log.entries)} entries in {count} segment{'' if count == 1 else 's'}, {mebibytes(size_bytes)}"
    return f"valid, {whose}: {log}"


def _snapshot(path: str, contents: Contents, wall: Callable[[], float]) -> Iterator[Finding]:
    newest = contents.newest
    after_count = len(contents.entries_after(newest)) if newest is not None else len(contents.log.entries)
    seen = f"{after_count} entries since the last snapshot"
    if newest is None:
        seen = f"no snapshot yet, {after_count} entries"
    else:
        name = next(each.name for each in contents.snapshots if each.snapshot == newest)
        age_seconds = max(0.0, wall() - os.stat(f"{path}/snapshots/{name}").st_mtime)
        days = age_seconds / _DAY_SECONDS
        seen += f", which is {f'{days:.0f} days' if days >= 2 else f'{age_seconds / 3600:.0f} hours'} old"
    if after_count > 2 * SNAPSHOT_ENTRIES_COUNT:
        advice = "check the log of the node for the reason; until the next snapshot, every start reads all these entries"
        yield Finding(Level.WARNING, "snapshot", path, seen=seen, advice=advice)
    else:
        yield Finding(Level.OK, "snapshot", path, seen=seen)


# --- report -----------------------------------------------------------------------------------------


#: What each node tells about itself. None of it contains keys, values or secrets.
_REPORTED: Final = ("/v1/status", "/v1/cluster", "/readyz?verbose", "/livez?verbose", "/metrics")


async def report_of(client: Client, looks: Sequence[Look]) -> dict[str, dict[str, Any]]:
    """Return the responses of all nodes that respond, by node and path."""
    report: dict[str, dict[str, Any]] = {}
    for look in looks:  # Python 3.10 has no `await` in nested comprehensions.
        if look.is_shared:
            report[look.name] = {"/v1/status": look.status}
        elif look.status:
            report[look.name] = {path: await _response(client, look.url, path) for path in _REPORTED}
    return report


async def _response(client: Client, url: str, path: str) -> Any:
    try:
        body = (await client.ask("GET", path, endpoint=url)).body
    except ClientError as error:
        return {"error": str(error)}
    return json.loads(body) if path.startswith("/v1/") else body.decode("utf-8", "replace").splitlines()


def _save(path: str, findings: Sequence[Finding], nodes: dict[str, dict[str, Any]]) -> None:
    """Write a report that only its owner can read. An existing file is replaced."""
    document = {
        "saved_at": datetime.now(timezone.utc).isoformat(timespec="seconds"),
        "command": {"hraft": __version__, "python": sys.version, "system": platform.platform()},
        "findings": [_fields(finding) for finding in findings],
        "nodes": nodes,
    }
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="utf-8") as file:
        json.dump(document, file, indent=1)
        file.write("\n")


# --- doctor -----------------------------------------------------------------------------------------


_WORDS = {Level.OK: "ok", Level.WARNING: "warning", Level.PROBLEM: "PROBLEM"}


@click.command()
@click.option("--dir", "directories", multiple=True, metavar="DIR", help="Check this data directory instead of a cluster.")
@click.option("--quiet", "-q", is_flag=True, help="Print only warnings and problems.")
@click.option(
    "--ignore",
    "ignored",
    multiple=True,
    metavar="CHECK",
    help="Accept the warnings and problems of this check, such as encryption; may be repeated.",
)
@click.option(
    "--save",
    "saved",
    metavar="FILE",
    help="Also write the results and the status of each node to FILE, for a colleague. It contains no keys, values or secrets.",
)
@pass_session
def doctor(session: Session, directories: tuple[str, ...], quiet: bool, ignored: tuple[str, ...], saved: str | None) -> None:
    """Check all members of a running cluster, or data directories, and print a solution for each problem.

    Changes nothing. Exit code 0: no problems; 1: warnings; 2: problems, or an invalid command line.
    """
    nodes: dict[str, dict[str, Any]] = {}
    if directories:
        try:
            require_posix("a data directory")
        except HraftError as error:
            session.fail(error)
        findings = [finding for directory in directories for finding in findings_of_directory(directory, time.time)]
    else:
        findings, nodes = session.run(lambda client: _of_cluster(client, session, saved is not None), run_in_reactor)
    findings = [_accepted(finding) if finding.check in ignored else finding for finding in findings]
    for finding in findings:
        if finding.level > Level.OK or not quiet:
            _say(session, finding)
    if saved is not None:
        try:
            _save(saved, findings, nodes)
        except OSError as error:
            session.fail(error)
    if not session.printing.is_json:
        session.printing.line(_sum(findings))
    sys.exit(worst(findings))


async def _of_cluster(client: Client, session: Session, is_saved: bool) -> tuple[list[Finding], dict[str, dict[str, Any]]]:
    looks = await look_at_all(client, session.caller, session.endpoints, time.time)
    findings = [*findings_of_cluster(looks), *findings_of_machines(looks, session.credentials is not None, time.time)]
    return findings, await report_of(client, looks) if is_saved else {}


def _accepted(finding: Finding) -> Finding:
    return finding if finding.level is Level.OK else replace(finding, level=Level.OK, seen=f"{finding.seen} (ignored)", advice="")


def _fields(finding: Finding) -> dict[str, str]:
    fields = {"check": finding.check, "subject": finding.subject, "seen": finding.seen, "advice": finding.advice}
    return {"level": finding.level.name.lower(), **fields}


def _say(session: Session, finding: Finding) -> None:
    if session.printing.is_json:
        session.printing.document(_fields(finding))
        return
    # The text comes from other nodes, so escape terminal control characters.
    session.printing.line(f"{_WORDS[finding.level]:8} {finding.check}, {shown(f'{finding.subject}: {finding.seen}'.encode())}")
    if finding.advice:
        session.printing.line(f"{'':8} -> {shown(finding.advice.encode())}")


def _sum(findings: list[Finding]) -> str:
    counts = [sum(finding.level is level for finding in findings) for level in (Level.PROBLEM, Level.WARNING)]
    if not any(counts):
        return f"no problems found in {len(findings)} checks"
    words = zip(counts, ("problem", "warning"), strict=True)
    named = [f"{count} {word}{'' if count == 1 else 's'}" for count, word in words if count]
    return f"{' and '.join(named)} in {len(findings)} checks"
