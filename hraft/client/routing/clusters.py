"""Decides whether lease ids, session ids and revisions from one cluster are valid in another.

A cluster that is created without data numbers its leases, sessions and revisions from the start. So a write names its target
cluster, if the client has learned the cluster's id, and the nodes of any other cluster reject the write.
"""

from __future__ import annotations

from hraft.client.wire.messages import IDEMPOTENCY_KEY, Request

TWO_CLUSTERS = "the nodes belong to two clusters"
#: The error code with which a node rejects a request that is meant for a different cluster.
WRONG_CLUSTER = "wrong_cluster"
#: The error code of a node that has stopped serving because it has found another cluster that stems from the same data. The
#: client uses the same code when it refuses to use a cluster with outdated data.
SPLIT_BRAIN = "split_brain"


def has_ids(request: Request) -> bool:
    """Return whether a write appears to contain a lease id, a session id or a revision, which tie it to its cluster."""
    if any(name in (IDEMPOTENCY_KEY, "If-Match") for name, _ in request.headers) or "lease=" in request.query:
        return True
    if request.path == "/v1/txn":
        return any(name in (request.body or b"") for name in (b'_revision"', b'"lease"'))
    return request.path.startswith(("/v1/leases/", "/v1/sessions/"))
