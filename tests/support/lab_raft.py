"""A student's Raft for the tests of the lab, written apart from the lab's solution.

Each name in SWITCHES turns on a classic mistake, or a variant that the paper allows. `lab_students.py` fills in that set.
"""

from hraft.lab import AppendEntries, AppendEntriesResponse, Entry, Node, RequestVote, RequestVoteResponse

SWITCHES = set()


class Raft(Node):
    def on_start(self):
        if "forgets-vote" in SWITCHES:
            self.voted_for = None
        if "forgets-log" in SWITCHES:
            del self.log[1:]
        self.votes, self.next, self.match = [], {}, {}

    def term_at(self, index):
        return self.log[index].term if index < len(self.log) else 0

    def is_majority(self, count):
        size = len(self.peers) + 1
        if "all-are-needed" in SWITCHES:
            return count == size
        return count >= size // 2 if "half-is-a-majority" in SWITCHES else count > size // 2

    def see_term(self, term):
        if term > self.current_term:
            self.current_term, self.voted_for = term, None
            if not ("leader-stays-in-later-term" in SWITCHES and self.role == "leader"):
                self.role = "follower"
            self.persist()

    def on_election_timeout(self):
        self.current_term += 1
        self.role, self.voted_for, self.votes = "candidate", self.name, [self.name]
        if "candidate-does-not-save" not in SWITCHES:
            self.persist()
        for peer in self.peers:
            self.send(peer, RequestVote(self.current_term, len(self.log) - 1, self.log[-1].term))

    def on_heartbeat_timeout(self):
        for peer in self.peers:
            if "heartbeats-only-with-entries" not in SWITCHES or self.next[peer] < len(self.log):
                self.replicate(peer)

    def replicate(self, peer):
        previous = min(self.next[peer], len(self.log)) - 1
        entries = self.log[previous + 1 :]
        if "one-entry" in SWITCHES:
            entries = entries[:1]
        commit_index = 0 if "commit-is-not-sent" in SWITCHES else self.commit_index
        self.send(peer, AppendEntries(self.current_term, previous, self.term_at(previous), entries, commit_index))
        if "pipelining" in SWITCHES:
            self.next[peer] = previous + len(entries) + 1

    def on_command(self, command):
        if "command-replaces-uncommitted" in SWITCHES:
            del self.log[self.commit_index + 1 :]
        self.log.append(Entry(self.current_term, command))
        if "command-appended-twice" in SWITCHES:
            self.log.append(self.log[-1])
        if "leader-does-not-save" not in SWITCHES:
            self.persist()
        if "only-with-heartbeats" not in SWITCHES:
            self.on_heartbeat_timeout()

    def on_request_vote(self, sender, message):
        self.see_term(message.term)
        is_free = self.voted_for in (None, sender) or "votes-twice" in SWITCHES
        is_up_to_date = (message.last_log_term, message.last_log_index) >= (self.log[-1].term, len(self.log) - 1)
        if "longer-log-wins" in SWITCHES:
            is_up_to_date = message.last_log_index >= len(self.log) - 1
        if "log-must-be-later-and-longer" in SWITCHES:
            is_up_to_date = is_up_to_date and message.last_log_index >= len(self.log) - 1
        is_granted = message.term == self.current_term and is_free and (is_up_to_date or "any-log" in SWITCHES)
        if is_granted:
            self.voted_for = sender
            self.persist()
            self.reset_election_timer()
        self.send(sender, RequestVoteResponse(self.current_term, is_granted))

    def on_request_vote_response(self, sender, message):
        self.see_term(message.term)
        is_current = message.term == self.current_term or "stale-votes-count" in SWITCHES
        if not (self.role == "candidate" and message.vote_granted and is_current):
            return
        self.votes.append(sender)
        if self.is_majority(len(self.votes if "votes-counted-twice" in SWITCHES else set(self.votes))):
            self.role, self.next = "leader", dict.fromkeys(self.peers, len(self.log))
            kept = self.match if "match-kept-from-earlier-term" in SWITCHES else {}
            self.match = {peer: kept.get(peer, 0) for peer in self.peers}
            if "no-op" in SWITCHES:
                self.log.append(Entry(self.current_term, None))
                self.persist()
            if "only-with-heartbeats" not in SWITCHES:
                self.on_heartbeat_timeout()

    def on_append_entries(self, sender, message):
        self.see_term(message.term)
        if message.term < self.current_term and "stale-leader-accepted" not in SWITCHES:
            return self.send(sender, AppendEntriesResponse(self.current_term, False, 0))
        self.role = "follower"
        if "timer-is-not-reset" not in SWITCHES:
            self.reset_election_timer()
        if "vote-cleared-by-leader" in SWITCHES:
            self.voted_for = None
        previous = message.prev_log_index
        fits = previous < len(self.log) and (self.term_at(previous) == message.prev_log_term or "no-previous-term" in SWITCHES)
        if not fits and not ("heartbeat-skips-check" in SWITCHES and not message.entries):
            first_of_term = [entry.term for entry in self.log].index(self.term_at(previous)) or len(self.log)
            return self.send(sender, AppendEntriesResponse(self.current_term, False, first_of_term - 1))
        if "always-truncates" in SWITCHES:
            del self.log[previous + 1 :]
        for index, entry in enumerate(message.entries, previous + 1):
            if self.term_at(index) != entry.term:
                self.log[index:] = [entry]
        self.persist()
        last_new = previous + len(message.entries)
        limit = len(self.log) - 1 if "commit-beyond-new-entries" in SWITCHES else min(last_new, len(self.log) - 1)
        if "literal-commit-rule" in SWITCHES and message.leader_commit > self.commit_index:
            self.commit_index = 0  # Taken literally, Figure 2 can lower the commit index.
        self.commit_index = max(self.commit_index, min(message.leader_commit, limit))
        return self.send(sender, AppendEntriesResponse(self.current_term, True, last_new))

    def on_append_entries_response(self, sender, message):
        self.see_term(message.term)
        if self.role != "leader" or (message.term != self.current_term and "stale-replies-count" not in SWITCHES):
            return
        if not message.success:
            if "never-backs-up" not in SWITCHES:
                self.next[sender] = message.match_index + 1 if "fast-backtracking" in SWITCHES else max(1, self.next[sender] - 1)
                if "pipelining" in SWITCHES:
                    self.next[sender] = self.match[sender] + 1
                if "only-with-heartbeats" not in SWITCHES:
                    self.replicate(sender)
            return
        match_index = len(self.log) - 1 if "match-is-own-length" in SWITCHES else message.match_index
        self.match[sender] = max(self.match[sender], match_index)
        self.next[sender] = self.match[sender] + 1
        commit_index = self.commit_index
        for index in range(commit_index + 1, len(self.log)):
            replicas = 1 + sum(match >= index for match in self.match.values())
            if self.is_majority(replicas) and (self.term_at(index) == self.current_term or "figure-8" in SWITCHES):
                self.commit_index = index
        if "eager" in SWITCHES and self.commit_index > commit_index:
            self.on_heartbeat_timeout()
        elif "eager" in SWITCHES and self.next[sender] < len(self.log):
            self.replicate(sender)
