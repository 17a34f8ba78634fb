"""Detects that a new cluster of one node has taken the place of a member of another cluster.

A node without --join creates a new cluster if its data directory is empty. If the node has merely lost its directory, the members
of its old cluster keep dialling it by its name. These dials are the only evidence of the mistake, because the node has no
addresses to poll.

Anyone who can reach the Raft port can dial it. So a dial never stops an established cluster with data, is never recorded on disk,
and never ends the process.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from hraft.limits import NODE_ID_CHARACTERS_COUNT
from hraft.member_names import name_of
from hraft.node import NodeService
from hraft.server.cluster.restored_cluster import has_client_writes

#: If the dialling begins this soon after the founding, the node pauses even if a client has already written. A running member
#: dials a missing peer about once a second, and a running client can be faster than that.
FOUNDING_SECONDS: Final = 5.0
#: The pause and the alarm end this long after the last dial.
DIAL_LIFETIME_SECONDS: Final = 10.0


class ForeignDials:
    """Tracks the dials from other clusters that expect this node's name, and decides whether they pause the node."""

    def __init__(self, clock: IReactorTime, node: NodeService, is_founding: bool, changed: Callable[[], None]) -> None:
        """`is_founding` means that the node has just created its cluster. `changed()` is called when `dialler` changes."""
        self._clock = clock
        self._node = node
        self._changed = changed
        self._founded_at = clock.seconds() if is_founding else None
        #: The index after which client writes can be in the log. The log of an in-memory cluster does not begin at 0.
        self._founding_index = node.status().last.index if is_founding else 0
        #: The name and host of a node that is dialling this node, or an empty string.
        self.dialler = ""
        #: Whether the node must refuse clients while there is a `dialler`.
        self.must_pause = False
        self._dialler_seen_at = 0.0
        self._expiry: IDelayedCall | None = None

    def record(self, node_id: str, host: str) -> None:
        """Record a dial from the node `node_id` of another cluster. The id has not been validated."""
        if len(self._node.status().configuration.members) != 1:
            return
        now = self._clock.seconds()
        if not self.dialler:
            is_new = self._founded_at is not None and now - self._founded_at <= FOUNDING_SECONDS
            self.must_pause = is_new or not has_client_writes(self._node, self._founding_index)
        self.stop()
        self._expiry = self._clock.callLater(DIAL_LIFETIME_SECONDS, self._expire)

        # Each change of the alarm is logged, so keep naming the same node for as long as that node dials.
        dialler = f"{name_of(node_id)[:NODE_ID_CHARACTERS_COUNT]!r} at {host}"
        if dialler == self.dialler:
            self._dialler_seen_at = now
        elif not self.dialler or now - self._dialler_seen_at >= DIAL_LIFETIME_SECONDS:
            self.dialler = dialler
            self._dialler_seen_at = now
            self._changed()

    def stop(self) -> None:
        """Cancel the timer that ends the pause and the alarm."""
        if self._expiry is not None:
            self._expiry.cancel()
            self._expiry = None

    def _expire(self) -> None:
        self._expiry = None
        self.dialler = ""
        self._changed()
