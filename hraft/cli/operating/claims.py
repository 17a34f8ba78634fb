"""`Claim`: what a node reports at /v1/discovery about its cluster, and about the other clusters that it sees."""

from __future__ import annotations

from copy import copy
from hashlib import blake2b

import msgspec

from hraft.client.errors import BadResponse, ClientError
from hraft.client.routing.caller import Caller
from hraft.client.wire.messages import Request, Response, check_success


class Claim(msgspec.Struct, frozen=True):
    """The fields of `hraft.web.admin.cluster.ClusterClaim` that commands use, and the name of the node.

    A field is None or empty if the release of the node does not report it. Releases before 0.6 report only `cluster`.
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
    """Return the name that claims use for the cluster with this id.

    This repeats `hraft.http.messages.cluster_name`, whose layer commands may not import. The name is the same in all releases.
    """
    return "".join(blake2b(part.encode(), digest_size=8).hexdigest() for part in (cluster_id[:16], cluster_id))


def read_claim(response: Response) -> Claim | None:
    """Return the claim in a response of /v1/discovery, or None if the response names no cluster."""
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
    """Return the claim of the node at this URL, or None if the node does not respond or names no cluster."""
    try:
        return read_claim(await caller.call_node(url, Request("GET", "/v1/discovery")))
    except ClientError:
        return None


async def claim_without_login(caller: Caller, url: str) -> Claim:
    """Return the claim of the node at this URL, and send no credentials. Raises ClientError if there is no claim."""
    claim = read_claim(await _without_credentials(caller).call_node(url, Request("GET", "/v1/discovery")))
    if claim is None:
        raise BadResponse(f"{url}: the response names no cluster")
    return claim


async def read_without_login(caller: Caller, url: str, path: str) -> bytes:
    """Return the response body for a path of the node at this URL, and send no credentials. Raises ClientError."""
    return check_success(await _without_credentials(caller).call_node(url, Request("GET", path))).body


def _without_credentials(caller: Caller) -> Caller:
    # The copy shares the connections and the scope of the original, so it ends with the client.
    anonymous = copy(caller)
    anonymous.credentials = None
    return anonymous
