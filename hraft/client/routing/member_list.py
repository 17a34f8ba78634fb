"""Reads the member list, so that a client with one endpoint can fail over. `Probes.check_members` verifies the members."""

from contextlib import suppress

from hraft.client.errors import ClientError
from hraft.client.routing.endpoints import EndpointList
from hraft.client.routing.exchange import Exchanger
from hraft.client.routing.scope import Scope
from hraft.client.wire.encoding import read_cluster
from hraft.client.wire.messages import Request, Response


async def refresh_members(endpoints: EndpointList, exchanger: Exchanger, served: Response, seconds: float, scope: Scope) -> None:
    """Read the list, if a refresh is due, from the node that has just sent the response `served`. Errors are ignored."""
    # After 401 or 403, a second request could count as another failed login.
    if served.status not in (401, 403) and seconds > 0 and endpoints.begin_reading_members():
        with suppress(ClientError):
            response = await exchanger.exchange(served.url, Request("GET", "/v1/cluster"), seconds, seconds, scope)
            if response.status == 200 and response.cluster == endpoints.cluster:
                members = read_cluster(response.body).members
                endpoints.members_reported([each.http_address for each in members if each.http_address], served.url)
