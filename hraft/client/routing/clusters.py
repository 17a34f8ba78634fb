"""Which ids and revisions are valid in which cluster.

Each new cluster starts to count its leases, sessions and revisions anew. So writes name the cluster that they are meant for, and
the nodes of others reject them.
"""

from __future__ import annotations

from hraft.client.wire.messages import IDEMPOTENCY_KEY, Request

TWO_CLUSTERS = "the nodes belong to two clusters"
#: The code of the error for a request that names another cluster.
WRONG_CLUSTER = "wrong_cluster"
#: The code of a node that has paused because of a related cluster, and of the client's error for a cluster with older data.
SPLIT_BRAIN = "split_brain"


def has_same_ids(cluster: str | None, other: str | None) -> bool:
    """Return whether ids of one cluster are valid in the other, as after `hraft restore`. None: the cluster is not known."""
    return cluster is None or other is None or cluster[:16] == other[:16]


def has_ids(request: Request) -> bool:
    """Return whether a write contains ids or revisions."""
    if any(name in (IDEMPOTENCY_KEY, "If-Match") for name, _ in request.headers) or "lease=" in request.query:
        return True
    if request.path == "/v1/txn":
        return any(name in (request.body or b"") for name in (b'_revision"', b'"lease"'))
    return request.path.startswith(("/v1/leases/", "/v1/sessions/"))
