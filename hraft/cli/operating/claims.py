"""Requests a node's `Claim`: what it reports at /v1/discovery about its own cluster and other clusters that it has detected."""

from __future__ import annotations

from copy import copy
from hashlib import blake2b

import msgspec

from hraft.client.errors import BadResponse, ClientError
from hraft.client.routing.caller import Caller
from hraft.client.wire.messages import Request, Response, check_success


class Claim(msgspec.Struct, frozen=True):
    """What a node reports about its cluster at /v1/discovery, so that a split brain can be detected.

    This has the node's name, and those fields of `hraft.web.admin.cluster.ClusterClaim` that the command-line tool uses. A field
    is None or empty if the node's release does not report it. Releases before 0.6 report no claim field except `cluster`.
    """

    #: The name of the cluster, as in the header X-Hraft-Cluster.
    cluster: str
    node_id: str = ""
    life: str = ""
    voters_count: int | None = None
    is_voter: bool | None = None
    has_leader: bool | None = None
    has_majority: bool | None = None
    is_serving: bool | None = None
    is_paused: bool | None = None
    is_restored: bool | None = None
    is_used: bool | None = None
    other_addresses: tuple[str, ...] = ()


class _Discovery(msgspec.Struct):
    node_id: str = ""
    claim: Claim | None = None


def cluster_name(cluster_id: str) -> str:
    """Return the name of the cluster with this id, as it appears in `Claim.cluster` and in the X-Hraft-Cluster header.

    This duplicates `hraft.http.messages.cluster_name`, because the command-line tool may not import `hraft.http`. All releases
    compute the same name.
    """
    return "".join(blake2b(part.encode(), digest_size=8).hexdigest() for part in (cluster_id[:16], cluster_id))


def read_claim(response: Response) -> Claim | None:
    """Parse a response of /v1/discovery. Return None if the response does not identify a cluster."""
    try:
        document = msgspec.json.decode(response.body, type=_Discovery)
    except (msgspec.DecodeError, UnicodeDecodeError):
        document = _Discovery()
    if document.claim is not None:
        return msgspec.structs.replace(document.claim, node_id=document.node_id)
    if response.cluster:
        return Claim(response.cluster, document.node_id)
    return None


async def claim_at(caller: Caller, url: str) -> Claim | None:
    """Request /v1/discovery from the node at `url`. Return None if it does not respond or does not identify its cluster."""
    try:
        return read_claim(await caller.call_node(url, Request("GET", "/v1/discovery")))
    except ClientError:
        return None


async def claim_without_login(caller: Caller, url: str) -> Claim:
    """Request /v1/discovery from the node at `url` without sending credentials.

    Raises ClientError if the node does not respond or does not identify its cluster.
    """
    claim = read_claim(await _without_credentials(caller).call_node(url, Request("GET", "/v1/discovery")))
    if claim is None:
        raise BadResponse(f"{url}: the response names no cluster")
    return claim


async def read_without_login(caller: Caller, url: str, path: str) -> bytes:
    """Request `path` from the node at `url` without sending credentials, and return the response body. Raises ClientError."""
    return check_success(await _without_credentials(caller).call_node(url, Request("GET", path))).body


def _without_credentials(caller: Caller) -> Caller:
    # The shallow copy shares the connections and the cancellation scope of `caller`, so closing the client also ends the copy's
    # requests.
    anonymous = copy(caller)
    anonymous.credentials = None
    return anonymous
