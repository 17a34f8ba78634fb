"""Elections: pre-vote, votes, and which nodes may campaign (Sections 3.4, 3.6.1, 4.2.3, 9.6)."""

from hraft.errors import BadMessage
from hraft.raft import avoidance, leader, quorum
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

#: For up to this many election timeouts after its start or its last contact with a leader, a node that could not serve clients
#: yet (`is_behind`) leaves elections to the other voters, if there are any. That is long enough for two elections, in case the
#: first one ends in a split vote.
_DEFER_ELECTION_TIMEOUTS_COUNT = 4


def tick(state: RaftState) -> None:
    """Advance the timers of a non-leader by one tick, and start a pre-vote if the election timeout has expired.

    A sole voter does not wait for the timeout.
    """
    state.ticks_since_leader += 1
    state.election_ticks += 1
    is_alone = tuple(state.configuration.voters) == (state.node_id,)
    timeout_ticks = state.randomized_election_timeout_ticks + avoidance.campaign_delay_ticks(state)
    if state.election_ticks >= timeout_ticks or (is_alone and state.campaign is None):
        campaign(state)
    elif state.campaign is not None and state.election_ticks % state.settings.heartbeat_interval_ticks == 0:
        _request_votes(state, state.campaign)


def leader_disconnected(state: RaftState, has_timeout_passed: bool) -> None:
    """Shorten the election timeout, because there is no connection to the leader and the leader has probably crashed.

    The random timeout is replaced by one that depends on the node's position among the sorted voter ids. The voters then time out
    one after another, so the first one usually wins without a split vote. Voters that avoid leadership come last.

    An overloaded node skips ticks, so that it reads waiting heartbeats before it times out. No heartbeat can be waiting on a
    closed connection. So if the election timeout has passed by the clock (`has_timeout_passed`), the timers catch up.

    No node grants a vote before the election timeout has passed (Section 4.2.3). So a leader that is still alive keeps its lease.
    """
    if state.campaign is not None or state.node_id not in state.configuration.voters:
        return
    ranks = {voter: (avoidance.campaigns_last(state, voter), voter) for voter in state.configuration.voters}
    turn = sum(rank < ranks[state.node_id] for voter, rank in ranks.items() if voter != state.leader_id)
    settings = state.settings
    if has_timeout_passed:
        state.ticks_since_leader = max(state.ticks_since_leader, settings.election_timeout_ticks)
        state.election_ticks = max(state.election_ticks, settings.election_timeout_ticks)
    state.is_timeout_ordered = True
    state.randomized_election_timeout_ticks = min(
        settings.election_timeout_ticks + 1 + turn * (settings.heartbeat_interval_ticks // 2 + 1),
        2 * settings.election_timeout_ticks,
    )


def may_campaign(state: RaftState) -> bool:
    """Return whether this node may start an election.

    It must be a voter, or have been one until a configuration change that is not yet committed. Its disk must not be stalled, and
    it must not be installing a snapshot. Also, no leader may have contradicted its log (`contradicted_index`).
    """
    if state.contradicted_index:
        return False
    return state.may_be_voter and not state.is_disk_stalled and not state.persistence.is_installing


def _should_defer_election(state: RaftState) -> bool:
    """Return whether this node should start no election yet, because its state machine is behind or its disk is full.

    As the leader, this node could not serve clients for now. But it may be the only node with the whole log, or the other nodes
    may be in the same condition. So it waits only for a limited time, and it still votes as usual. A sole voter does not wait.
    """
    is_replaceable = any(voter != state.node_id for voter in state.configuration.voters)
    limit_ticks = _DEFER_ELECTION_TIMEOUTS_COUNT * state.settings.election_timeout_ticks
    return state.is_behind and is_replaceable and state.ticks_since_leader < limit_ticks


def campaign(state: RaftState) -> None:
    """Start a pre-vote: ask the voters whether they would elect this node, without changing any term or vote (Section 9.6).

    If this node may not campaign, or should leave the election to other voters, it becomes a follower instead.
    """
    is_ordered = state.is_timeout_ordered
    state.reset_election_timer()
    state.leader_id = None
    if not may_campaign(state) or _should_defer_election(state):
        state.role, state.campaign = Role.FOLLOWER, None
        return
    state.role = Role.PRE_CANDIDATE
    state.campaign = Campaign(term=state.term + 1, votes={state.node_id: True}, is_ordered=is_ordered)
    _request_votes(state, state.campaign)
    _count_votes(state, state.campaign)


def start_election(state: RaftState, is_transfer: bool) -> None:
    """Become a candidate: increment the term, and vote for this node.

    The node counts its own vote and sends the vote requests only after the new term and the vote are on disk. `is_transfer` is
    true if the leader requested this election to transfer its leadership.
    """
    state.reset_election_timer()
    state.role = Role.CANDIDATE
    state.leader_id = None
    state.hard_state = HardState(state.term + 1, voted_for=state.node_id)
    state.campaign = Campaign(term=state.term, is_transfer=is_transfer)
    _request_votes(state, state.campaign)


def count_own_vote(state: RaftState, saved: HardState) -> None:
    """Count a candidate's vote for itself, if `saved`, the term and vote that have just been persisted, contains that vote."""
    if state.role is Role.CANDIDATE and state.campaign is not None and saved == state.hard_state:
        state.campaign.votes[state.node_id] = True
        _count_votes(state, state.campaign)


def _request_votes(state: RaftState, campaign: Campaign) -> None:
    """Request the missing pre-votes or votes. This is called periodically, since messages may be lost.

    A voter that has refused its pre-vote is asked again, but a voter that has refused its vote is not.
    """
    last = last_persisted_id(state)
    for voter in state.configuration.voters:
        if voter == state.node_id or campaign.votes.get(voter) is True:
            continue
        if state.role is Role.PRE_CANDIDATE:
            state.outbox.send(voter, PreVote(campaign.term, last.index, last.term))
        elif voter not in campaign.votes:
            state.send_after_persist(voter, RequestVote(campaign.term, last.index, last.term, campaign.is_transfer))


def last_persisted_id(state: RaftState) -> EntryId:
    """Return the id of the last persisted entry. Vote requests report this entry, and not the last entry in memory."""
    index = state.persistence.persisted_index
    return EntryId(state.log.term_at(index), index)


def _count_votes(state: RaftState, campaign: Campaign) -> None:
    """Count the votes. After a won pre-vote, start the election; after a won election, lead; after a lost one, follow."""
    result = quorum.vote_result(state.configuration.voters, campaign.votes)
    if result is VoteResult.WON and state.role is Role.PRE_CANDIDATE:
        start_election(state, is_transfer=False)
    elif result is VoteResult.WON:
        leader.become_leader(state)
    elif result is VoteResult.LOST and state.role is Role.CANDIDATE:
        state.become_follower(state.term, None)


def _is_vote_free(state: RaftState, candidate: str) -> bool:
    """Return whether this node has not voted for another candidate in this term.

    One vote per term ensures that at most one candidate wins (Section 3.4).
    """
    return state.hard_state.voted_for in (None, candidate)


def _is_up_to_date(state: RaftState, candidate_last: EntryId) -> bool:
    """Return whether a candidate's log is at least as up to date as this node's log (Section 3.6.1).

    Always return False if this node's log is empty. The node may have lost its disk, including entries that it had acknowledged,
    so it must not vote.
    """
    return state.log.last.index > 0 and candidate_last >= state.log.last


def _wins_tie(state: RaftState, candidate: str, request: PreVote) -> bool:
    """Return whether this node campaigns for the same term with the same log as `candidate`, and comes first by its id.

    On overloaded nodes, a message takes longer than the pause that `leader_disconnected` leaves between the campaigns. If two
    nodes granted each other's pre-vote, they would split the vote. The rule holds for only one campaign, so that a node that
    cannot reach a majority does not block the others.
    """
    if state.campaign is None or not state.campaign.is_ordered or request.term != state.campaign.term:
        return False
    return EntryId(request.last_log_term, request.last_log_index) == last_persisted_id(state) and state.node_id < candidate


def on_pre_vote(state: RaftState, candidate: str, request: PreVote) -> None:
    """Answer whether this node would vote for the candidate, without changing its own term or vote."""
    is_granted = (
        request.term > state.term
        and not state.has_leader_contact
        and _is_up_to_date(state, EntryId(request.last_log_term, request.last_log_index))
        and not _wins_tie(state, candidate, request)
    )
    explain_vote(state, candidate, request, is_granted)
    # A granted pre-vote carries the requested term, not this node's term. The candidate can then count the pre-vote even if this
    # node's term is stale.
    state.outbox.send(candidate, PreVoteResponse(request.term if is_granted else state.term, is_granted))


def on_pre_vote_response(state: RaftState, voter: str, response: PreVoteResponse) -> None:
    """Count a granted pre-vote, and start the election once a majority would vote for this node.

    If the response is a rejection with a later term, become a follower in that term.
    """
    if not response.vote_granted and response.term > state.term:
        state.become_follower(response.term, None)
        return
    campaign = state.campaign
    if campaign is None or state.role is not Role.PRE_CANDIDATE:
        return
    if response.vote_granted and response.term == campaign.term:
        campaign.votes[voter] = True
        _count_votes(state, campaign)


def on_request_vote(state: RaftState, candidate: str, request: RequestVote) -> None:
    """Grant the vote if this node has not voted for another candidate in this term, and the candidate's log is up to date.

    The vote is persisted before the response is sent, so that the node cannot vote for another candidate after a crash.
    """
    is_free = _is_vote_free(state, candidate)
    is_granted = is_free and _is_up_to_date(state, EntryId(request.last_log_term, request.last_log_index))
    explain_vote(state, candidate, request, is_granted)
    if is_granted:
        state.become_follower(state.term, None)
        state.hard_state = HardState(state.term, voted_for=candidate)
    state.send_after_persist(candidate, RequestVoteResponse(state.term, is_granted))


def on_request_vote_response(state: RaftState, voter: str, response: RequestVoteResponse) -> None:
    """Count a vote of the current term. Each voter counts once, and a later rejection does not undo its granted vote."""
    campaign = state.campaign
    if campaign is None or state.role is not Role.CANDIDATE or voter not in state.configuration.voters:
        return
    campaign.votes[voter] = response.vote_granted or campaign.votes.get(voter, False)
    _count_votes(state, campaign)


def on_timeout_now(state: RaftState, leader: str, request: TimeoutNow) -> None:
    """Start an election immediately, because the leader is transferring its leadership to this node.

    Ignore the request if this node may not campaign, has unpersisted changes, or could not serve clients yet. The leader will
    resend the request.
    """
    if leader != state.leader_id:
        raise BadMessage(f"{leader} does not lead term {state.term}, so it cannot transfer leadership")
    if may_campaign(state) and state.persistence.is_idle(state.hard_state) and not state.is_behind:
        start_election(state, is_transfer=True)
