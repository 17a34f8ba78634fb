"""Human-readable explanations of a node's decisions, such as votes. They appear in log messages and in `hraft study`.

The Raft algorithm does not depend on them.
"""

from hraft.raft.state import RaftState
from hraft.raft.types import Entry, EntryId, PreVote, RequestVote


def explain_vote(state: RaftState, candidate: str, request: PreVote | RequestVote, is_granted: bool = False) -> None:
    """Store in `state.decision` why this node granted or refused a vote."""
    kind = "pre-vote" if isinstance(request, PreVote) else "vote"
    if is_granted:
        state.decision = f"granted {candidate} its {kind} for term {request.term}: the log of {candidate} is up to date"
    else:
        reason = _reason_for_refusal(state, candidate, request)
        state.decision = f"refused to {kind} for {candidate} in term {request.term}: {reason}"


def _reason_for_refusal(state: RaftState, candidate: str, request: PreVote | RequestVote) -> str:
    if state.has_leader_contact and not (isinstance(request, RequestVote) and request.leadership_transfer):
        return "this node leads" if state.leadership else "this node has just heard from a leader, or has just started"
    if request.term < state.term or (isinstance(request, PreVote) and request.term == state.term):
        return f"this node is in term {state.term} already"
    if isinstance(request, RequestVote) and state.hard_state.voted_for not in (None, candidate):
        return f"this node has voted for {state.hard_state.voted_for}"
    if not state.log.last_index:
        return "this node has an empty log"
    if EntryId(request.last_log_term, request.last_log_index) == state.log.last:
        return "this node campaigns with the same log, and has the lower id"
    return (
        f"the log of {candidate} is less up to date: it ends with entry {request.last_log_index} of term {request.last_log_term}"
    )


def explain_drop(state: RaftState, theirs: Entry) -> None:
    """Store in `state.decision` that this node drops its last entries, because they conflict with the leader's entry `theirs`."""
    last_index, leader = state.log.last_index, f"the leader {state.leader_id} of term {state.term}"
    entries = f"entry {last_index}" if theirs.index == last_index else f"entries {theirs.index} to {last_index}"
    state.decision = f"dropped its {entries}: {leader} has an entry {theirs.index} of term {theirs.term}"


def explain_replacement(state: RaftState, snapshot_index: int) -> None:
    """Store in `state.decision` that a snapshot replaces the whole log, unless the log is empty.

    The stored text does not state which of the replaced entries the snapshot contains.
    """
    if state.log.last_index:
        snapshot = f"a snapshot of the leader {state.leader_id} up to entry {snapshot_index}"
        state.decision = f"replaced its log, which ended at entry {state.log.last_index}, with {snapshot}"
