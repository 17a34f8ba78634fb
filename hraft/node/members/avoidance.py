"""Tells the Raft core which voters run with --avoid-leadership, and logs why such a voter leads or hands over.

The rules are in `hraft.raft.avoidance`.

The pause before a hand-over doubles up to 320 seconds, until the voter with the option restarts. The option can add one
election timeout to a failover. The preferred voters, which run without it, are tried first even when they are unhealthy:

- If their disks are slow, a failover can take 3 to 15 election timeouts. If every majority needs one of those disks, the
  cluster can stay without a leader.
- If they crash whenever they lead, they take turns. Elections only ignore `--avoid-leadership` after two leaders in a row have
  each lasted less than ten seconds.
- If one can't reach a majority, each hand-over to it fails and stops writes for about four election timeouts.
"""

from hraft.member_names import name_of
from hraft.node.environment import Environment
from hraft.node.events import EventLog
from hraft.node.health import STATE_DIFFERS, Alarms
from hraft.raft.avoidance import pause_ticks
from hraft.raft.node import RaftNode
from hraft.raft.state import HandOver, HandOverStep

#: The duration of `Settings.steady_ticks`.
STEADY_SECONDS = 10.0

_MESSAGES = {
    HandOverStep.NO_TARGET: "leads despite --avoid-leadership, because no voter without the option is ready",
    HandOverStep.PAUSING: "leads despite --avoid-leadership until {target} has been ready for {pause_seconds:.0f} s",
    HandOverStep.TOO_SLOW: (
        "leads despite --avoid-leadership, because {target} or a majority did not save an entry within half the election "
        "timeout; run `hraft doctor` to check their disks and distances"
    ),
    HandOverStep.TRANSFERRING: "hands the leadership over to {target}, which is ready and runs without --avoid-leadership",
}


class LeadershipAvoidance:
    """Connects the Raft core's rules for --avoid-leadership to the transport and the log."""

    def __init__(self, environment: Environment, node: RaftNode, alarms: Alarms, events: EventLog) -> None:
        self._environment = environment
        self._node = node
        self._alarms = alarms
        self._events = events
        self._quiet_ticks = min(node.state.settings.election_timeout_ticks, node.state.settings.steady_ticks // 2)
        #: The term, step and target of the last log message.
        self._logged: tuple[int, HandOverStep | None, str] = (0, None, "")

    def tick(self) -> None:
        """Pass on the options that the connected voters have sent in their handshakes. Call this after each tick of the core."""
        environment, state = self._environment, self._node.state
        # A voter whose state is known to be wrong is not ready. As the leader, it would return wrong results to all clients.
        corruption = self._alarms.get(STATE_DIFFERS)
        avoiders, preferred = [], []
        for voter in state.configuration.voters:
            source = environment if voter == state.node_id else environment.transport.identity_of(voter)
            if source is None:
                continue
            if source.avoids_leadership:
                avoiders.append(voter)
            elif corruption is None or voter not in corruption.members:
                preferred.append(voter)
        self._node.set_avoidance(avoiders, preferred)
        # During its first election timeout, a leader counts all followers as responsive, so it might log a wrong reason.
        leadership = state.leadership
        if environment.avoids_leadership and leadership is not None and leadership.ticks > self._quiet_ticks:
            self._log(leadership.hand_over)

    def _log(self, hand_over: HandOver) -> None:
        """Log the reason for leading or handing over, if that reason has changed."""
        state, step = self._node.state, hand_over.step
        current = (state.term, step, hand_over.target)
        if step not in _MESSAGES or current == self._logged:
            return
        # With slow disks, pauses and failed tests can alternate for days.
        if self._logged[:2] == (state.term, HandOverStep.TOO_SLOW) and step in (HandOverStep.PAUSING, HandOverStep.TOO_SLOW):
            return
        self._logged = current
        pause_seconds = pause_ticks(state) * self._environment.timing.tick_seconds
        self._events.avoiding_leadership(_MESSAGES[step].format(target=name_of(hand_over.target), pause_seconds=pause_seconds))
