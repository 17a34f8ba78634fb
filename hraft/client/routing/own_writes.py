"""`OwnWrites`: keeps a client from using a cluster that lacks its own writes. This module does no I/O.

Clusters are *related* if they come from the same data, by `hraft restore` or `hraft recover`. Such a cluster starts at a much
higher revision than the original one. So if a related cluster is below the revision of the client's last write, it has older
data: for example, it consists of lost machines that have returned after a recovery.

Only a call that has changed keys counts as a write. Otherwise, one read of a restore that was started by mistake would lock the
client out of the original cluster.
"""

from __future__ import annotations

import re

from hraft.client.routing.clusters import has_same_ids
from hraft.client.wire.messages import Request, Response, revision_of

#: A successful write to one of these paths has always changed a key.
_KEY_PATHS = ("/v1/kv/", "/v1/increment/")
#: Finds a change in the result of a transaction, a range deletion or a revocation. It cannot match within a key or a value,
#: because JSON escapes the quotes in strings.
_CHANGE = re.compile(rb'"(?:put|increment)"\s*:|"deleted"\s*:\s*[1-9]')


class OwnWrites:
    """The last acknowledged write of a client. Threads share this without a lock, which a signal handler could find held."""

    def __init__(self) -> None:
        #: The revision and the cluster of the last write, for each group of related clusters. A thread adds its write before it
        #: removes the earlier ones. With a single variable, a slow thread could overwrite a later write with its own.
        self._writes: set[tuple[int, str]] = set()
        #: The last other cluster that has passed the check, and the revision that it had then.
        self._checked = ("", 0)

    def record(self, request: Request, response: Response) -> None:
        """Remember the final response to a write, if that write has changed keys."""
        cluster, revision = response.cluster, revision_of(response)
        if cluster is None or revision is None or response.status >= 300:
            return
        if request.path.startswith(_KEY_PATHS) or _CHANGE.search(response.body):
            self._writes.add((revision, cluster))
            related = [write for write in self._writes.copy() if has_same_ids(write[1], cluster)]
            self._writes.difference_update(sorted(related)[:-1])

    def missing_in(self, cluster: str | None) -> tuple[int, str] | None:
        """Return the revision and the cluster of a write that this cluster may lack. None means that the client can use it."""
        if cluster is None:  # Nodes of early releases report no cluster.
            return None
        checked_cluster, checked_revision = self._checked
        for revision, written_cluster in self._writes.copy():
            has_passed = cluster == checked_cluster and checked_revision >= revision
            if cluster != written_cluster and has_same_ids(cluster, written_cluster) and not has_passed:
                return revision, written_cluster
        return None

    def check(self, response: Response) -> None:
        """Allow the cluster of a response if the response shows that it has reached the revision of the last write."""
        cluster, revision = response.cluster, revision_of(response)
        missing = self.missing_in(cluster)
        if missing is not None and cluster is not None and revision is not None and revision >= missing[0]:
            self._checked = (cluster, revision)

    def safe_cluster(self, cluster: str | None) -> str | None:
        """Return the cluster that a request should name, so that no cluster executes the request before it has been checked.

        That is `cluster` if the client can use it, and otherwise the cluster of the last write.
        """
        write = self.missing_in(cluster)
        if cluster is None:  # After a fork, the client has the writes of its parent, but has not reached a node yet.
            write = max(self._writes.copy(), default=None)
        return cluster if write is None else write[1]
