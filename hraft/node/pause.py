"""`Pause`: whether a node refuses its clients for the time being, while it keeps taking part in Raft.

`hraft.server.split_brain` decides that. This object only holds the decision, for the parts that serve clients.
"""

from __future__ import annotations

from twisted.internet.defer import Deferred, succeed

#: The reason if the node stops before it has decided.
STOPPING = "this node is stopping; use another node"
_UNDECIDED = "this node is checking whether another cluster responds at the addresses in --join"


class Pause:
    """The node is in one of three states: it serves clients, it refuses them, or it has not decided yet.

    The last state only occurs for a moment after a start. Requests wait for the decision instead of failing.
    """

    def __init__(self) -> None:
        #: Why the node does not serve clients, or an empty string. Clients can read this without a login.
        self.reason = ""
        self._waiting: dict[Deferred[None], None] = {}

    @property
    def is_undecided(self) -> bool:
        return self.reason == _UNDECIDED

    def postpone_decision(self) -> None:
        """Serve no clients until `decide` is called."""
        self.reason = _UNDECIDED

    def decide(self, reason: str) -> None:
        """Refuse clients for this reason from now on. With an empty reason, serve them."""
        self.reason = reason
        waiting, self._waiting = self._waiting, {}
        for request in waiting:
            if not request.called:  # The callbacks of an earlier request may have cancelled it.
                request.callback(None)

    def when_decided(self) -> Deferred[None]:
        """Fire as soon as the node either serves or refuses clients."""
        if not self.is_undecided:
            return succeed(None)
        request: Deferred[None] = Deferred(lambda cancelled: self._waiting.pop(cancelled, None))
        self._waiting[request] = None
        return request
