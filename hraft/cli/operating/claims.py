"""Requests a node's claim: what it reports at /v1/discovery about its own cluster and other clusters that it has detected."""

from hraft.client.errors import BadResponse, ClientError
from hraft.client.routing.caller import Caller
from hraft.client.wire.messages import Request, check_success
from hraft.cluster_identity import ReportedClaim, read_claim


async def claim_at(caller: Caller, url: str) -> ReportedClaim | None:
    """Request /v1/discovery from the node at `url`. Return None if it does not respond or does not identify its cluster."""
    try:
        return await _claim_from(caller, url)
    except ClientError:
        return None


async def claim_without_login(caller: Caller, url: str) -> ReportedClaim:
    """Request /v1/discovery from the node at `url` without sending credentials.

    Raises ClientError if the node does not respond or does not identify its cluster.
    """
    claim = await _claim_from(caller, url, is_anonymous=True)
    if claim is None:
        raise BadResponse(f"{url}: the response names no cluster")
    return claim


async def read_without_login(caller: Caller, url: str, path: str) -> bytes:
    """Request `path` from the node at `url` without sending credentials, and return the response body. Raises ClientError."""
    return check_success(await caller.call_node(url, Request("GET", path), is_anonymous=True)).body


async def _claim_from(caller: Caller, url: str, is_anonymous: bool = False) -> ReportedClaim | None:
    response = await caller.call_node(url, Request("GET", "/v1/discovery"), is_anonymous)
    return read_claim(response.body, response.cluster)
