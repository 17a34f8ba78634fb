"""Reports the round-trip times to the other members, and warns if the election timeout is too short for them."""

from hraft.limits import ELECTION_ROUND_TRIPS_COUNT
from hraft.member_names import name_of
from hraft.node.environment import Environment
from hraft.node.events import EventLog
from hraft.raft.node import RaftNode

#: A round trip is reported only after this many pings, because a node that has just started answers its first pings late.
REPORTED_PINGS_COUNT = 4
#: The warning stays in the log, so it needs more pings.
WARNING_PINGS_COUNT = 20
_CHECK_INTERVAL_SECONDS = 2.0


class RoundTrips:
    """The round trip to a member is its shortest recent ping. Load delays many pings, but distance delays all of them."""

    def __init__(self, environment: Environment, node: RaftNode, events: EventLog) -> None:
        self._environment = environment
        self._node = node
        self._events = events
        self._due_at = 0.0
        self._has_warned = False

    def seconds_by_member(self, pings_count: int = REPORTED_PINGS_COUNT) -> dict[str, float]:
        """Return the round trip to each connected member that has answered at least `pings_count` pings, by member id."""
        pings = {member: self._environment.transport.recent_pings_seconds(member) for member in self._node.configuration.members}
        return {member: min(seconds) for member, seconds in pings.items() if len(seconds) >= pings_count}

    def tick(self) -> None:
        """On a voter, warn once if another voter is too far away for the election timeout."""
        now = self._environment.clock.seconds()
        if now < self._due_at or self._has_warned:
            return
        self._due_at = now + _CHECK_INTERVAL_SECONDS
        voters = self._node.configuration.voters
        if self._environment.node_id not in voters:
            return
        round_trips = self.seconds_by_member(WARNING_PINGS_COUNT)
        seconds, voter = max((round_trips.get(voter, 0.0), voter) for voter in voters)
        timeout_seconds = self._environment.timing.election_timeout_seconds
        if timeout_seconds < ELECTION_ROUND_TRIPS_COUNT * seconds:
            self._has_warned = True
            self._events.election_timeout_too_short(timeout_seconds, name_of(voter), seconds)
