"""Raft as in Figure 2 of the paper by Diego Ongaro and John Ousterhout. The numbers in comments are sections of that paper.

The lab calls one method at a time. Any message can be lost, duplicated or delayed, so each handler first checks whether its
message still applies.
"""

from hraft.lab import AppendEntries, AppendEntriesResponse, Entry, Node, RequestVote, RequestVoteResponse


class Raft(Node):
    """One node. The base class provides current_term, voted_for, log, role and commit_index."""

    def on_start(self) -> None:
        # Only a candidate uses this: the nodes that have voted for it in the current term.
        self.votes: set[str] = set()
        # Only a leader uses these two: for each peer, the next entry to send, and the last entry that the peer is known to have.
        self.next_index: dict[str, int] = {}
        self.match_index: dict[str, int] = {}

    @property
    def last_index(self) -> int:
        return len(self.log) - 1

    def is_majority(self, count: int) -> bool:
        """Any two majorities share a node. All guarantees of Raft rest on that."""
        return count > (len(self.peers) + 1) / 2

    def adopt_later_term(self, term: int) -> None:
        """A later term means that this node's role and vote are out of date (5.1)."""
        if term > self.current_term:
            self.current_term = term
            self.voted_for = None
            self.role = "follower"
            self.persist()

    # --- Elections (5.2) ---

    def on_election_timeout(self) -> None:
        self.role = "candidate"
        self.current_term += 1
        self.voted_for = self.name
        self.persist()
        self.votes = set()
        self.reset_election_timer()
        for peer in self.peers:
            self.send(peer, RequestVote(self.current_term, self.last_index, self.log[-1].term))
        self.count_vote(self.name)

    def on_request_vote(self, sender: str, message: RequestVote) -> None:
        self.adopt_later_term(message.term)
        is_vote_free = self.voted_for in (None, sender)
        # Each majority includes a node with all committed entries, and that node refuses a candidate that lacks one (5.4.1).
        is_up_to_date = (message.last_log_term, message.last_log_index) >= (self.log[-1].term, self.last_index)
        is_granted = message.term == self.current_term and is_vote_free and is_up_to_date
        if is_granted:
            self.voted_for = sender
            self.persist()  # Otherwise a crash would allow a second vote in this term.
            self.reset_election_timer()
        self.send(sender, RequestVoteResponse(self.current_term, is_granted))

    def on_request_vote_response(self, sender: str, message: RequestVoteResponse) -> None:
        self.adopt_later_term(message.term)
        if self.role == "candidate" and message.term == self.current_term and message.vote_granted:
            self.count_vote(sender)

    def count_vote(self, voter: str) -> None:
        self.votes.add(voter)  # In a set, a duplicated response counts once.
        if self.is_majority(len(self.votes)):
            self.become_leader()

    def become_leader(self) -> None:
        """Assume that each peer has the whole log, but count on nothing: the logs may have changed since an earlier term."""
        self.role = "leader"
        self.next_index = dict.fromkeys(self.peers, self.last_index + 1)
        self.match_index = dict.fromkeys(self.peers, 0)
        self.replicate_to_all()

    # --- Replication: the leader (5.3) ---

    def on_command(self, command: str) -> None:
        self.log.append(Entry(self.current_term, command))
        self.persist()  # The leader counts itself as a replica.
        self.replicate_to_all()
        self.advance_commit_index()  # A single node is its own majority.

    def on_heartbeat_timeout(self) -> None:
        self.replicate_to_all()

    def replicate_to_all(self) -> None:
        for peer in self.peers:
            self.replicate(peer)

    def replicate(self, peer: str) -> None:
        """Send the entries that the peer may lack. If there are none, the message is a heartbeat."""
        previous = self.next_index[peer] - 1
        entries = self.log[previous + 1 :]
        self.send(peer, AppendEntries(self.current_term, previous, self.log[previous].term, entries, self.commit_index))

    def on_append_entries_response(self, sender: str, message: AppendEntriesResponse) -> None:
        self.adopt_later_term(message.term)
        if self.role != "leader" or message.term != self.current_term:
            return
        if message.success:
            # Responses can overtake each other, so the index never falls.
            self.match_index[sender] = max(self.match_index[sender], message.match_index)
            self.next_index[sender] = self.match_index[sender] + 1
            self.advance_commit_index()
        else:
            # Go back one entry at a time, until the two logs agree. They always agree up to the match index.
            self.next_index[sender] = max(self.next_index[sender] - 1, self.match_index[sender] + 1)
            self.replicate(sender)

    def advance_commit_index(self) -> None:
        """Commit the last entry of the current term that a majority has, and with it all earlier entries."""
        for index in range(self.commit_index + 1, self.last_index + 1):
            replicas = 1 + sum(match >= index for match in self.match_index.values())
            # Another leader can still replace an entry of an earlier term, even if a majority has it (5.4.2, Figure 8).
            if self.is_majority(replicas) and self.log[index].term == self.current_term:
                self.commit_index = index

    # --- Replication: the follower (5.3) ---

    def on_append_entries(self, sender: str, message: AppendEntries) -> None:
        self.adopt_later_term(message.term)
        if message.term < self.current_term:
            # The response tells a deposed leader of the later term.
            self.send(sender, AppendEntriesResponse(self.current_term, False, 0))
            return

        # The sender leads this term. A candidate of the same term has lost.
        self.role = "follower"
        self.reset_election_timer()

        # Two logs with the same term at an index are equal up to that index. So one comparison checks all earlier entries.
        previous = message.prev_log_index
        if previous > self.last_index or self.log[previous].term != message.prev_log_term:
            self.send(sender, AppendEntriesResponse(self.current_term, False, 0))
            return

        for index, entry in enumerate(message.entries, start=previous + 1):
            # Delete only at a conflict. A delayed message must not remove the entries of a newer message.
            if index <= self.last_index and self.log[index].term != entry.term:
                del self.log[index:]
            if index > self.last_index:
                self.log.append(entry)
        self.persist()

        # Beyond the entries of this message, the log may still differ from the leader's, so nothing there can be committed.
        match_index = previous + len(message.entries)
        self.commit_index = max(self.commit_index, min(message.leader_commit, match_index))
        self.send(sender, AppendEntriesResponse(self.current_term, True, match_index))
