"""Patterns of the requests that have priority when a node is busy or at its connection limit.

`hraft.http.admission` implements the rules that use these patterns.
"""

from typing import Final

from hraft.http.admission import Patterns

#: A lookahead that excludes requests with the header `Priority: u=7`. The Python client sets this header on the health checks
#: with which it probes a slow node. A node at its connection limit must refuse these probes, as it refuses the client's other
#: requests.
NOT_A_PROBE: Final = rb"(?!(?is:.{0,1000}\npriority: u=7))"

PATTERNS: Final = Patterns(
    renewals=(
        # Matches a request that renews or revokes a lease, and a batch of such requests, which has `Priority: u=0`.
        rb"(?:POST|DELETE) /v1/(?:leases/\d|batch (?is:.{0,1000}\npriority: u=0))",
        # A withdrawal revokes the leases of joins.
        rb"POST /v1/sessions/\d+/withdraw[ ?]",
    ),
    guests=(
        # Health checks and monitoring are served even at the connection limit. Otherwise a node at its limit would be restarted,
        # or would vanish from the monitoring.
        rb"(?:GET|HEAD) /(?:livez|readyz|metrics|v1/status|v1/cluster)[ ?/]" + NOT_A_PROBE,
        # Other nodes poll this endpoint to detect and resolve a split brain.
        rb"(?:GET|HEAD) /v1/discovery[ ?]",
        # An admin must be able to remove a user who has used up all connections of the node.
        rb"[A-Z]{3,6} /v1/users?[ ?/]",
    ),
    served_paths=(b"/v1/", b"/key"),
)
