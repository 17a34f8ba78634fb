"""Your own Raft. Fill in the methods, and run `hraft lab check` on this file: it tells you what to write next.

The rules are those of Figure 2 in "In Search of an Understandable Consensus Algorithm" by Diego Ongaro and John Ousterhout,
https://raft.github.io/raft.pdf. The section numbers below are those of that paper.

The lab is your network, disk and clock, so you need no threads, sockets or timers. It calls one method at a time, and each
method must return without waiting. Add any methods and attributes that you need.

What the base class provides:

    self.name, self.peers          this node's name, and a list of the other nodes' names
    self.send(to, message)         sends a message; the response arrives later, as a call of its handler
    self.persist()                 saves current_term, voted_for and log
    self.reset_election_timer()    postpones on_election_timeout by a new random timeout

The state that your methods keep up to date, and that the lab checks after each call:

    self.current_term    the latest term that this node has seen; at first 0
    self.voted_for       the candidate that has this node's vote in current_term, or None
    self.log             a list of Entry; log[0] is a placeholder of term 0, so the last index is len(self.log) - 1
    self.role            "follower", "candidate" or "leader"
    self.commit_index    the index of the last entry that this node knows to be committed; the lab applies the entries

Entries and messages are immutable. They have these fields, in this order:

    Entry(term, command)
    RequestVote(term, last_log_index, last_log_term)
    RequestVoteResponse(term, vote_granted)
    AppendEntries(term, prev_log_index, prev_log_term, entries, leader_commit)
    AppendEntriesResponse(term, success, match_index)

Three rules hold for all handlers:

1. A message with a later term, even a response, makes this node a follower of that term, which has not voted yet. Then the
   node handles the message as usual (5.1).
2. A request with an earlier term is refused, and the response carries the current term. A response with an earlier term is
   ignored (5.1).
3. A crash keeps only what `persist()` has saved. Call it in each method that changes current_term, voted_for or log.
"""

from hraft.lab import AppendEntries, AppendEntriesResponse, Entry, Node, RequestVote, RequestVoteResponse  # noqa: F401


class Raft(Node):
    """One node. Stage 1 of the check needs only elections and empty heartbeats. Stage 2 adds the log.

    If you want a new leader to append a no-op entry, add that after stage 1. With a no-op, stage 1 already tests replication.
    """

    def on_start(self) -> None:
        """Set up your own attributes. Use this method instead of __init__. It runs again after each crash.

        A candidate will need to know who has voted for it. A leader will need two indexes for each peer: the next entry to
        send (nextIndex), and the last entry that the peer is known to have (matchIndex).
        """

    def on_election_timeout(self) -> None:
        """Begin an election, because no leader was heard for a while (5.2). This is never called on a leader.

        Become a candidate in the next term, vote for yourself, reset the election timer, and send RequestVote to each peer.
        """

    def on_request_vote(self, sender: str, message: RequestVote) -> None:
        """Send a RequestVoteResponse (5.2).

        Grant the vote if the request is of the current term, and you have not voted for another candidate in this term.
        Remember the vote, and reset the election timer.

        From stage 2 on, the candidate's log must also be at least as up to date as yours (5.4.1). The log whose last entry has
        the later term is more up to date. If these terms are equal, the longer log is more up to date.
        """

    def on_request_vote_response(self, sender: str, message: RequestVoteResponse) -> None:
        """Count a vote, if you are still a candidate in the term of the response (5.2).

        With the votes of more than half of all nodes, including your own, become the leader, and send heartbeats at once.
        A new leader sets each nextIndex to the index after its own last entry, and each matchIndex to 0.
        """

    def on_heartbeat_timeout(self) -> None:
        """Send AppendEntries to each peer, so that no peer begins an election (5.2). This is only called on a leader.

        From stage 2 on, include the entries from the peer's nextIndex on. prev_log_index and prev_log_term name the entry
        before these (5.3). This also resends entries that the network has lost.
        """

    def on_append_entries(self, sender: str, message: AppendEntries) -> None:
        """Send an AppendEntriesResponse.

        A request of the current term comes from its leader, so become a follower, and reset the election timer (5.2).

        From stage 2 on, do the following, also for a heartbeat (5.3):

        1. Refuse unless your log has an entry at prev_log_index whose term is prev_log_term. In a refusal, match_index can be
           any hint for your leader, or 0.
        2. If one of your entries has the index of a new entry, but another term, delete your entry and all that follow it.
           Delete nothing else: the message may be older than one that you have already accepted.
        3. Append the entries that you do not have yet.
        4. Your log now equals the leader's up to prev_log_index + len(entries). That is the match_index of your response.
           Raise commit_index to leader_commit, but not beyond that match_index.
        """

    def on_command(self, command: str) -> None:
        """Append a client's command to the log as an Entry of the current term, and send it to the peers (5.3).

        This is only called on a leader, from stage 2 on.
        """

    def on_append_entries_response(self, sender: str, message: AppendEntriesResponse) -> None:
        """Track the peer's log, if you still lead the term of the response. Stage 1 needs only rule 1 at the top of this file.

        After a refusal, lower the peer's nextIndex, but not below 1, and try again (5.3). After a success, raise the peer's
        matchIndex to match_index, and continue with the entry after it.

        Raise commit_index to the last entry that more than half of all nodes have, including you, but only if that entry is
        of the current term (5.4.2). All entries before it are then committed, too.
        """
