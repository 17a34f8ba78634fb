"""Elections: pre-vote, votes, and which nodes may campaign (Sections 3.4, 3.6.1, 4.2.3, 9.6)."""

from __future__ import annotations

from hraft.errors import BadMessage
from hraft.raft import leader, quorum
from hraft.raft.explanations import explain_vote
from hraft.raft.quorum import VoteResult
from hraft.raft.state import Campaign, RaftState
from hraft.raft.types import (
    EntryId,
    HardState,
    PreVote,
    PreVoteResponse,
    RequestVote,
    RequestVoteResponse,
    Role,
    TimeoutNow,
)

#: How long a node that is behind leaves elections to others: long enough for two elections, in case the first vote is split.
_DEFER_ELECTION_TIMEOUTS_COUNT = 4


def tick(state: RaftState) -> None:
    """Count one tick of a node that does not lead; campaign if the election timeout is over."""
    state.ticks_since_leader += 1
    state.election_ticks += 1
    is_alone = tuple(state.configuration.voters) == (state.node_id,)
    if state.election_ticks >= state.randomized_election_timeout_ticks or (is_alone and state.campaign is None):
        campaign(state)
    elif state.campaign is not None and state.election_ticks % state.settings.heartbeat_interval_ticks == 0:
        _request_votes(state, state.campaign)


def leader_disconnected(state: RaftState) -> None:
    """Shorten the election timeout, because the leader has probably died: its connection was closed.

    Instead of a random time, the voters wait for their turns, in the order of their ids. So the first one usually wins without a
    split vote. No node votes earlier than usual (Section 4.2.3), so a leader that is alive keeps its leadership and its lease.
    """
    if state.campaign is not None or state.node_id not in state.configuration.voters:
        return
    turn = sum(voter < state.node_id for voter in state.configuration.voters if voter != state.leader_id)
    settings = state.settings
    state.randomized_election_timeout_ticks = min(
        settings.election_timeout_ticks + 1 + turn * (settings.heartbeat_interval_ticks // 2 + 1),
        2 * settings.election_timeout_ticks,
    )


def may_campaign(state: RaftState) -> bool:
    """Return whether this node may lead: it is a voter, its disk works, and its log is complete and undisputed (D15, D25)."""
    if state.contradicted_index:
        return False
    return state.may_be_voter and not state.is_disk_stalled and not state.persistence.is_installing


def _defers(state: RaftState) -> bool:
    """Return whether this node should leave the election to others, because its state machine is behind.

    As the leader it could not serve clients before it has caught up. But it may be the only node with the whole log, or the
    others may be behind as well. So it defers for a limited time only, and votes as usual.
    """
    is_replaceable = any(voter != state.node_id for voter in state.configuration.voters)
    limit_ticks = _DEFER_ELECTION_TIMEOUTS_COUNT * state.settings.election_timeout_ticks
    return state.is_behind and is_replaceable and state.ticks_since_leader < limit_ticks


def campaign(state: RaftState) -> None:
    """Start a pre-vote: ask whether an election could be won, without changing the term (Section 9.6, E11)."""
    state.reset_election_timer()
    state.leader_id = None
    if not may_campaign(state) or _defers(state):
        state.role, state.campaign = Role.FOLLOWER, None
        return
    state.role = Role.PRE_CANDIDATE
    state.campaign = Campaign(term=state.term + 1, votes={state.node_id: True})
    _request_votes(state, state.campaign)
    _count(state, state.campaign)


def start_election(state: RaftState, is_transfer: bool) -> None:
    """Raise the term and vote for ourselves; the vote counts, and the requests leave, when it is on disk (E1, E3)."""
    state.reset_election_timer()
    state.role = Role.CANDIDATE
    state.leader_id = None
    state.hard_state = HardState(state.term + 1, voted_for=state.node_id)
    state.campaign = Campaign(term=state.term, is_transfer=is_transfer)
    _request_votes(state, state.campaign)


def count_own_vote(state: RaftState, saved: HardState) -> None:
    """Count a candidate's vote for itself, now that it is persisted (E3)."""
    if state.role is Role.CANDIDATE and state.campaign is not None and saved == state.hard_state:
        state.campaign.votes[state.node_id] = True
        _count(state, state.campaign)


def _request_votes(state: RaftState, campaign: Campaign) -> None:
    """Request the missing votes. Repeated during the campaign, since messages may be lost."""
    last = persisted_last(state)
    for voter in state.configuration.voters:
        if voter == state.node_id or campaign.votes.get(voter) is True:
            continue
        if state.role is Role.PRE_CANDIDATE:
            state.outbox.send(voter, PreVote(campaign.term, last.index, last.term))
        elif voter not in campaign.votes:
            state.send_after_persist(voter, RequestVote(campaign.term, last.index, last.term, campaign.is_transfer))


def persisted_last(state: RaftState) -> EntryId:
    """Return the last entry that a candidate may claim: the last persisted one, not the last in memory (E6)."""
    index = state.persistence.persisted_index
    return EntryId(state.log.term_at(index), index)


def _count(state: RaftState, campaign: Campaign) -> None:
    result = quorum.vote_result(state.configuration.voters, campaign.votes)
    if result is VoteResult.WON and state.role is Role.PRE_CANDIDATE:
        start_election(state, is_transfer=False)
    elif result is VoteResult.WON:
        leader.become_leader(state)
    elif result is VoteResult.LOST and state.role is Role.CANDIDATE:
        state.become_follower(state.term, None)


def _is_vote_free(state: RaftState, candidate: str) -> bool:
    """Return whether this node has voted for no other candidate in this term, so that only one can win (Section 3.4)."""
    return state.hard_state.voted_for in (None, candidate)


def _is_up_to_date(state: RaftState, candidate_last: EntryId) -> bool:
    """Return whether a candidate's log is at least as up to date as this node's (Section 3.6.1).

    Always false for a node without entries: it may have lost its disk, and with it the entries that it acknowledged (D19).
    """
    return state.log.last.index > 0 and candidate_last >= state.log.last


def on_pre_vote(state: RaftState, candidate: str, request: PreVote) -> None:
    """Answer whether this node would vote for the candidate, without changing any state (E11)."""
    is_granted = (
        request.term > state.term
        and not state.has_leader_contact
        and _is_up_to_date(state, EntryId(request.last_log_term, request.last_log_index))
    )
    explain_vote(state, candidate, request, is_granted)
    # When granted, the response repeats the requested term, so that a voter with a stale term can be part of the quorum (E13).
    state.outbox.send(candidate, PreVoteResponse(request.term if is_granted else state.term, is_granted))


def on_pre_vote_response(state: RaftState, voter: str, response: PreVoteResponse) -> None:
    """Start the election once a majority would vote for this node. A refusal may contain a later term (E12)."""
    if not response.vote_granted and response.term > state.term:
        state.become_follower(response.term, None)
        return
    campaign = state.campaign
    if campaign is None or state.role is not Role.PRE_CANDIDATE:
        return
    if response.vote_granted and response.term == campaign.term:
        campaign.votes[voter] = True
        _count(state, campaign)


def on_request_vote(state: RaftState, candidate: str, request: RequestVote) -> None:
    """Vote for at most one candidate per term, if its log is up to date. The vote is saved before it is sent (E1, E2)."""
    is_free = _is_vote_free(state, candidate)
    is_granted = is_free and _is_up_to_date(state, EntryId(request.last_log_term, request.last_log_index))
    explain_vote(state, candidate, request, is_granted)
    if is_granted:
        state.become_follower(state.term, None)
        state.hard_state = HardState(state.term, voted_for=candidate)
    state.send_after_persist(candidate, RequestVoteResponse(state.term, is_granted))


def on_request_vote_response(state: RaftState, voter: str, response: RequestVoteResponse) -> None:
    """Count one vote of the present term. A vote that was granted stays granted (E5)."""
    campaign = state.campaign
    if campaign is None or state.role is not Role.CANDIDATE or voter not in state.configuration.voters:
        return
    campaign.votes[voter] = response.vote_granted or campaign.votes.get(voter, False)
    _count(state, campaign)


def on_timeout_now(state: RaftState, leader: str, request: TimeoutNow) -> None:
    """Start an election at once, unless something is not yet persisted or applied: the leader will repeat the request (T4)."""
    if leader != state.leader_id:
        raise BadMessage(f"{leader} does not lead term {state.term}, so it cannot transfer leadership")
    if may_campaign(state) and state.persistence.is_idle(state.hard_state) and not state.is_behind:
        start_election(state, is_transfer=True)
