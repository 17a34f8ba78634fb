"""Keeps the leadership away from voters that run with --avoid-leadership. This is not part of the dissertation.

Such a voter is an *avoider*, and each other voter is *preferred*. An avoider votes as usual, and leads if no preferred voter can.
The rules change only when a node campaigns and to whom it transfers the leadership, so safety does not depend on them:

1. An avoider campaigns last, and one election timeout later while it is connected to a preferred voter.
2. A transfer without a named target chooses a preferred voter, unless that voter lags by half an election timeout.
3. A transfer that names an avoider is refused, unless only avoiders are ready.
4. A leading avoider hands over to a preferred voter that has been ready for ten seconds. Each hand-over doubles this pause.
5. Before a hand-over, the target and a majority must save a no-op within half an election timeout.
6. After two successive terms that were shorter than ten seconds, elections ignore the option.

Rules 4 to 6 limit the number of elections if the preferred voters are unhealthy.
"""

from collections.abc import Callable

from hraft.errors import ChangeRefused
from hraft.raft.state import HandOverStep, Leadership, RaftState

#: How often the pause of rule 4 doubles at most.
_DOUBLINGS_COUNT = 5
#: The number of successive short terms in rule 6.
_SHORT_TERMS_COUNT = 2


# --- elections -----------------------------------------------------------------------------------


def count_short_terms(state: RaftState) -> None:
    """Advance the age of the current term by one tick, and count how many terms in a row were short (rule 6)."""
    avoidance = state.avoidance
    if state.term != avoidance.term:
        if avoidance.ticks_until_steady:
            avoidance.short_terms_count += 1
        avoidance.term = state.term
        avoidance.ticks_until_steady = state.settings.steady_ticks
    elif avoidance.ticks_until_steady:
        avoidance.ticks_until_steady -= 1
        if not avoidance.ticks_until_steady:
            avoidance.short_terms_count = 0


def campaigns_last(state: RaftState, voter: str) -> bool:
    """Return whether `voter` campaigns after the preferred voters (rules 1 and 6).

    Without rule 6, two preferred voters that fail whenever they lead would take turns forever.
    """
    return voter in state.avoidance.avoiders and state.avoidance.short_terms_count < _SHORT_TERMS_COUNT


def campaign_delay_ticks(state: RaftState) -> int:
    """Return how much later than usual this node starts to campaign (rule 1). A repeated campaign is not delayed."""
    if campaigns_last(state, state.node_id) and state.avoidance.preferred and state.campaign is None:
        return state.settings.election_timeout_ticks
    return 0


# --- transfers -----------------------------------------------------------------------------------


def preferred_targets(state: RaftState, leadership: Leadership) -> list[str]:
    """Return the preferred voters that are ready, and do not lag so much that a transfer might time out (rule 2)."""
    recent_indexes = leadership.hand_over.recent_indexes
    if not state.avoidance.avoiders or not recent_indexes:
        return []
    return [peer for peer in _ready_preferred(state, leadership) if leadership.progress[peer].match_index >= recent_indexes[0]]


def check_named_target(state: RaftState, leadership: Leadership, target: str) -> None:
    """Raise ChangeRefused if `target` is an avoider that would soon hand the leadership to a preferred voter (rule 3)."""
    avoidance = state.avoidance
    if target in avoidance.avoiders and (state.node_id in avoidance.preferred or preferred_targets(state, leadership)):
        raise ChangeRefused(
            f"{target!r} runs with --avoid-leadership, so it would not keep the leadership; choose another voter, or restart "
            "that node without the option"
        )


def _ready_preferred(state: RaftState, leadership: Leadership) -> list[str]:
    return [
        peer
        for peer, progress in leadership.progress.items()
        if peer in state.avoidance.preferred and peer in state.configuration.voters and progress.reason_not_to_lead is None
    ]


# --- the hand-over -------------------------------------------------------------------------------


def pause_ticks(state: RaftState) -> int:
    """Return for how long a preferred voter must be ready before this node hands over to it (rule 4)."""
    return state.settings.steady_ticks << min(state.avoidance.hand_overs_count, _DOUBLINGS_COUNT)


def tick_leader(state: RaftState, leadership: Leadership, append_noop: Callable[[], int]) -> str | None:
    """Advance the hand-over by one tick. Return the voter to which the leader must transfer the leadership now, or None.

    `append_noop()` must append a no-op to the log, and return its index.
    """
    hand_over = leadership.hand_over
    hand_over.recent_indexes.append(state.log.last_index)
    if len(hand_over.recent_indexes) > max(1, state.settings.election_timeout_ticks // 2):
        hand_over.recent_indexes.popleft()
    if state.node_id not in state.avoidance.avoiders or leadership.transfer is not None:
        hand_over.step = None
        return None

    ready = _ready_preferred(state, leadership)
    hand_over.ready_ticks = {peer: hand_over.ready_ticks.get(peer, 0) + 1 for peer in ready}
    if hand_over.step is HandOverStep.TESTING:
        return _finish_test(state, leadership)
    if not ready:
        hand_over.step = HandOverStep.NO_TARGET
        hand_over.target = ""
        return None
    hand_over.target = max(ready, key=hand_over.ready_ticks.__getitem__)
    if hand_over.ready_ticks[hand_over.target] < pause_ticks(state):
        hand_over.step = HandOverStep.PAUSING
        return None
    hand_over.step = HandOverStep.TESTING
    hand_over.test_index = append_noop()
    # If the test fails, another voter is tested next, and this voter only after another pause.
    hand_over.ready_ticks[hand_over.target] = 0
    return None


def _finish_test(state: RaftState, leadership: Leadership) -> str | None:
    """Return the target if the no-op is half an election timeout old, and the target and a majority have saved it (rule 5).

    Slow disks can keep a leader, but cannot elect one, because an election needs two saves in a row within the timeout.
    """
    hand_over = leadership.hand_over
    if hand_over.recent_indexes[0] < hand_over.test_index:
        return None
    if hand_over.target not in preferred_targets(state, leadership) or state.commit_index < hand_over.test_index:
        hand_over.step = HandOverStep.TOO_SLOW
        return None
    hand_over.step = HandOverStep.TRANSFERRING
    state.avoidance.hand_overs_count += 1
    return hand_over.target
