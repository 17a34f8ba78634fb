"""Words for the decisions of a node, which its log and `hraft study` show. Nothing in the algorithm depends on them."""

from __future__ import annotations

from hraft.raft.state import RaftState
from hraft.raft.types import PreVote, RequestVote


def explain_vote(state: RaftState, candidate: str, request: PreVote | RequestVote, is_granted: bool = False) -> None:
    """Note a vote with its reason. The words are the same as long as a candidate repeats its request."""
    kind = "pre-vote" if isinstance(request, PreVote) else "vote"
    reason = "its log is at least as up to date as this node's" if is_granted else _reason_for_refusal(state, candidate, request)
    state.decision = f"{'granted' if is_granted else 'refused'} {candidate} its {kind} for term {request.term}: {reason}"


def _reason_for_refusal(state: RaftState, candidate: str, request: PreVote | RequestVote) -> str:
    if state.has_leader_contact and not (isinstance(request, RequestVote) and request.leadership_transfer):
        return "this node leads" if state.leadership else "this node has just heard from a leader, or has just started"
    if request.term < state.term or (isinstance(request, PreVote) and request.term == state.term):
        return f"this node is in term {state.term} already"
    if isinstance(request, RequestVote) and state.hard_state.voted_for not in (None, candidate):
        return f"this node has voted for {state.hard_state.voted_for}"
    if not state.log.last_index:
        return "this node has an empty log"
    return f"its log, with the last entry {request.last_log_index} of term {request.last_log_term}, is less up to date"


def explain_drop(state: RaftState, first_index: int, instead: str) -> None:
    """Note that the entries from this index on give way to what the leader has `instead`."""
    last_index = state.log.last_index
    if first_index <= last_index:
        entries = f"entry {first_index}" if first_index == last_index else f"entries {first_index} to {last_index}"
        state.decision = f"dropped its {entries}: the leader {state.leader_id} of term {state.term} has {instead}"
