"""The requests that come first on a busy or full node. `hraft.http.admission` has the rules."""

from __future__ import annotations

from typing import Final

from hraft.http.admission import Patterns

#: The probes of clients have this header, and are meant to be refused by a full node.
NOT_A_PROBE: Final = rb"(?!(?is:.{0,1000}\npriority: u=7))"

PATTERNS: Final = Patterns(
    renewals=(
        # The renewal or the end of a lease, and a batch of renewals.
        rb"(?:POST|DELETE) /v1/(?:leases/\d|batch (?is:.{0,1000}\npriority: u=0))",
    ),
    guests=(
        # A full node must not be restarted for being full, or vanish from the monitoring.
        rb"(?:GET|HEAD) /(?:livez|readyz|metrics|v1/status|v1/cluster)[ ?/]" + NOT_A_PROBE,
        # Other nodes ask this to decide between two clusters.
        rb"(?:GET|HEAD) /v1/discovery[ ?]",
        # An admin must be able to remove the user who has filled the node.
        rb"[A-Z]{3,6} /v1/users?[ ?/]",
    ),
    served_paths=(b"/v1/", b"/key"),
)
