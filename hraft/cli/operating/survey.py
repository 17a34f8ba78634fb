"""Surveys the members for `hraft status`, `hraft doctor` and `hraft top`: their addresses, and which of them are online.

A command may be unable to reach a member directly, as behind a load balancer or a port forward. The survey then relies on the
leader's contact with that member.

Each command sends its own requests to the members, because `status` must start without Twisted, and `doctor` also contacts
other clusters, which may not receive credentials.
"""

from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from hraft.cli.session import Session, listed_urls, view_at
from hraft.cli.statuses import ReceivedStatus, read_status
from hraft.client.client import Client
from hraft.client.errors import ClientError
from hraft.client.results import ClusterView, Member
from hraft.client.routing.caller import Caller
from hraft.client.wire.encoding import read_object
from hraft.client.wire.messages import Request, Response
from hraft.net.addresses import url_of
from hraft.node_status import NodeStatus

#: A member counts as offline if the leader has had no contact with it for this long.
SILENT_SECONDS: Final = 1.0
_PAUSE_SECONDS: Final = 0.05


def member_urls(members: Iterable[Member]) -> dict[str, str]:
    """Return the URL of each member by its name. Members whose HTTP address is unknown are left out."""
    return {member.node_id: url_of(member.http_address) for member in members if member.http_address}


def failure_reason(name: str, error: Exception) -> str:
    """Return one line that explains why a request to the node `name` has failed, without repeating the name."""
    return " ".join(str(error).removeprefix(f"{name}: ").split()) or repr(error)


def _is_fresh(view: ClusterView) -> bool:
    """Return whether the members' progress in a cluster view is up to date.

    In a view from a follower, `last_contact_seconds` of the leader is the age of that progress information.
    """
    ages = [member.last_contact_seconds for member in view.members if member.is_leader]
    return any(age is not None and age < SILENT_SECONDS / 4 for age in ages)


def is_online(member: Member) -> bool:
    """Return whether the leader has contact with this member."""
    return member.last_contact_seconds is not None and member.last_contact_seconds < SILENT_SECONDS


def has_quorum(status: NodeStatus) -> bool:
    """Return whether a node's status proves that there is a quorum: a majority has just confirmed that its data is current."""
    return status.age_ms is not None and status.age_ms < 1000 * SILENT_SECONDS


async def leaders_view(client: Client, session: Session) -> tuple[ClusterView, str]:
    """Return the leader's view of the cluster, and the URL that returned it.

    A follower's view is accepted too, if the follower has just fetched the members' progress from the leader. If the leader does
    not respond, return another node's view instead.

    The leader's view is preferred for two reasons. Only the leader tracks the progress of all members. And a node that was
    removed from the cluster may report outdated members, or wrongly report that there is no leader.

    Raises ClientError if no node responds.
    """
    first = await client.cluster()
    first_url = session.caller.last_url
    if _is_fresh(first):
        return first, first_url
    # Try the same node again first. The request above has made it fetch the members' progress from the leader, and the leader's
    # own address may be reachable only from other nodes.
    again = None if first.leader_id is None else await view_at(client, first_url)
    if again is not None and _is_fresh(again) and again.cluster_id == first.cluster_id:
        return again, first_url
    views: dict[str | None, ClusterView | None] = {first_url: first} if first.leader_id is None else {}

    async def view_of(url: str | None) -> ClusterView | None:
        # Cache the result for each URL, because a request to an unresponsive node takes seconds.
        if url not in views:
            views[url] = await view_at(client, url)
        return views[url]

    for url in (_leader_url(first), *listed_urls(session)):
        view = await view_of(url)
        if view is not None and not _is_fresh(view) and _leader_url(view) is not None:
            url = _leader_url(view)
            view = await view_of(url)
        if url is not None and view is not None and _is_fresh(view) and view.cluster_id == first.cluster_id:
            return view, url
    others = [(view, url) for url, view in views.items() if url and view is not None and view.cluster_id == first.cluster_id]
    latest, latest_url = max([(first, first_url), *others], key=lambda each: (each[0].term, each[0].leader_id is not None))
    return await _with_contacts(client, session.caller, latest_url, latest), latest_url


def _leader_url(view: ClusterView) -> str | None:
    return next((url_of(member.http_address) for member in view.members if member.is_leader and member.http_address), None)


async def check_unreached(
    client: Client, caller: Caller, url: str, view: ClusterView, unreached: Collection[str]
) -> tuple[ClusterView, dict[str, Member]]:
    """Find out at `url` which of the `unreached` members are online. Return the updated view, and these members by name."""
    if unreached:
        view = await _with_contacts(client, caller, url, view, unreached)
    return view, {member.node_id: member for member in view.members if member.node_id in unreached and is_online(member)}


async def _with_contacts(
    client: Client, caller: Caller, url: str, view: ClusterView, unreached: Collection[str] = ()
) -> ClusterView:
    """Return `view` updated with the leader's last contact with each member, by polling `url` for up to about a second.

    `url` is a node or a load balancer. Polling is needed because a follower fetches the contact times from the leader on
    demand, after it has received a request. So they first appear in a later response.

    `unreached` names the members that the command could not reach. They may have stopped a moment ago. So they count as online in
    the result only if the leader has had contact with them since this call began.
    """
    driver = caller.driver
    began_at = driver.seconds()
    doubted = set(unreached)
    while view.leader_id is not None and (waited_seconds := driver.seconds() - began_at) < SILENT_SECONDS:
        try:
            other = await client.cluster(url)
        except ClientError:
            break
        if other.cluster_id == view.cluster_id and _is_fresh(other):
            view = other
            contacts = {member.node_id: member.last_contact_seconds or 0.0 for member in view.members if is_online(member)}
            doubted = {name for name in unreached if name in contacts and contacts[name] >= waited_seconds - _PAUSE_SECONDS}
            if not doubted:
                break
        await caller.scope.pause(_PAUSE_SECONDS)
    members = (replace(member, last_contact_seconds=None) if member.node_id in doubted else member for member in view.members)
    return replace(view, members=tuple(members))


def indirect(urls: Iterable[str], view: ClusterView) -> list[str]:
    """Return the URLs that are not the address of any member. Each may be a load balancer with several nodes behind it."""
    own = member_urls(view.members).values()
    return [url for url in urls if url not in own]


async def responses_behind(caller: Caller, url: str, path: str, view: ClusterView) -> list[Response]:
    """Request `path` repeatedly from a URL that may be a load balancer, and return the successful responses.

    There are enough requests that they probably reach every node behind the balancer, including the nodes of a second cluster.
    """
    # Use a new connection for each request, because a TCP load balancer chooses a node only once per connection.
    request = Request("GET", path, headers=(("Connection", "close"),))
    responses = []
    with suppress(ClientError):
        for _ in range(2 * len(view.members) + 4):
            response = await caller.call_node(url, request)
            if response.status == 200:
                responses.append(response)
            elif response.status < 500:
                break
    return responses


async def statuses_behind(caller: Caller, url: str, view: ClusterView) -> list[ReceivedStatus]:
    """Return the status of each node that responds at this URL."""
    found = {}
    for response in await responses_behind(caller, url, "/v1/status", view):
        with suppress(ClientError):
            status = read_status(read_object(response.body))
            found[status.cluster_id, status.me.id] = status
    return list(found.values())
