"""Reports when another member goes down or comes back, based on this node's connections."""

from hraft.member_names import name_of
from hraft.node.environment import Environment
from hraft.node.events import EventLog
from hraft.raft.node import RaftNode

#: How often the connections to the other members are checked.
CONTACT_INTERVAL_SECONDS = 1.0
#: A member counts as down after it has been disconnected for this long.
MISSED_SECONDS = 2.0


class MemberContact:
    """Records when the connection to another member is lost, and when the member is back."""

    def __init__(self, environment: Environment, node: RaftNode, events: EventLog) -> None:
        self._clock = environment.clock
        self._transport = environment.transport
        self._node = node
        self._events = events
        self._due_seconds = 0.0
        #: For each disconnected member, the time at which it was first found to be disconnected.
        self._missed: dict[str, float] = {}
        #: The disconnected members that have already been reported as down.
        self._recorded: set[str] = set()

    def tick(self) -> None:
        """Check the connections once a second, and report members that have gone down or come back.

        A member that reconnects within MISSED_SECONDS is not reported.
        """
        now = self._clock.seconds()
        if now < self._due_seconds:
            return
        self._due_seconds = now + CONTACT_INTERVAL_SECONDS
        missing = {
            member
            for member in self._node.configuration.members
            if member != self._node.state.node_id and not self._transport.is_connected(member)
        }
        for member in [member for member in self._missed if member not in missing]:
            since_seconds = self._missed.pop(member)
            if member in self._recorded:
                self._recorded.remove(member)
                if member in self._node.configuration.members:
                    self._events.member_returned(name_of(member), now - since_seconds)
        for member in sorted(missing):
            if now - self._missed.setdefault(member, now) >= MISSED_SECONDS and member not in self._recorded:
                self._recorded.add(member)
                self._events.member_missed(name_of(member))
