"""Students' files with snapshots: typical bugs, and a second right implementation."""

from hraft.lab.templates import raft_source
from tests.support.lab_students import switched

SOLUTION = raft_source(is_solved=True, has_snapshots=True)
_SEND = "self.next_index[peer] <= self.snapshot.last_index"
_SEND_SNAPSHOT = "self.send(peer, InstallSnapshot(self.current_term, self.snapshot))"
_CONFLICT = "index <= self.last_index and self.log[index].term != message.snapshot.last_term"
_RESPOND = "self.send(sender, AppendEntriesResponse(self.current_term, True, index))"

#: For each bug: a text of the solution's subclass, its replacement, and what the end of the report must say.
BUGS = {
    "never sends a snapshot": (_SEND, "False", "in replicate"),
    "sends it one index too late": (_SEND, _SEND.replace("<=", "<"), "in replicate"),
    "reads a previous entry inside the snapshot": ("known_count > 0", "False", "in on_append_entries"),
    "does not trim overlapping entries": ("message.entries[known_count:]", "message.entries", "skip the entries"),
    "installs an older snapshot": ("index > self.commit_index", "True", "in on_install_snapshot"),
    "always drops later entries": (_CONFLICT, "True", "although its log has the snapshot's last entry"),
    "always keeps later entries": (_CONFLICT, "False", "conflicts with the snapshot's last entry"),
    "omits persist": ("self.persist()", "pass", "does not call persist()"),
    "restarts with commit index 0": ("self.commit_index = self.snapshot.last_index", "pass", "restarts with the commit index 0"),
    "does not raise the commit index": ("self.commit_index = index", "pass", "does not raise its commit index"),
    "ignores a duplicate": (_RESPOND, f"    {_RESPOND}", "does not respond"),
    "ignores a later term": ("self.adopt_later_term(message.term)", "pass", "but stays in term"),
    "acknowledges its own last index": ("True, index))", "True, self.last_index))", "reports match"),
    "sends it one index too early": (_SEND, f"self.snapshot.last_index and {_SEND} + 1", "needs only later entries"),
    "stays a candidate": ('self.role = "follower"', "pass", "stays a candidate"),
    "acknowledges overlapping entries without appending them": (
        "entries = message.entries[known_count:]",
        "return self.send(sender, AppendEntriesResponse(self.current_term, True, message.prev_log_index + len(message.entries)))",
        "reports match",
    ),
    "counts a snapshot as delivered when it is sent": (
        _SEND_SNAPSHOT,
        f"{_SEND_SNAPSHOT}; self.match_index[peer] = index = self.snapshot.last_index; self.next_index[peer] = index + 1",
        "A retry must differ from the request that was refused",
    ),
    "does not install": ("index > self.commit_index", "False", "does not install"),
    "commits later entries": ("self.commit_index = index", "self.commit_index = self.last_index", "shows a commit only"),
    "does not reset the timer": ("self.reset_election_timer()", "pass", "does not reset its election timer"),
}


def solution_with(old, new):
    """Return the solution with one change in the subclass that adds snapshots."""
    basic, header, subclass = SOLUTION.partition("class Raft(BasicRaft)")
    assert 1 == subclass.count(old)
    return basic + header + subclass.replace(old, new)


#: A right leader that assumes the delivery of a snapshot only for `next_index`, which a refusal lowers again.
OPTIMISTIC_SOLUTION = solution_with(_SEND_SNAPSHOT, f"{_SEND_SNAPSHOT}; self.next_index[peer] = self.snapshot.last_index + 1")


def second_solution(switches=""):
    """Extend lab_raft.py as etcd does: answer old messages with the commit index, and install only a snapshot that is needed."""
    source = switched(switches).replace(
        "[entry.term for entry in self.log].index(self.term_at(previous)) or len(self.log)", "self.commit_index + 1"
    )
    return source + _SECOND_SUBCLASS


_SECOND_SUBCLASS = """
from hraft import lab

class Raft(Raft):
    def on_start(self):
        super().on_start()
        self.commit_index = self.snapshot.last_index

    def replicate(self, peer):
        if self.next[peer] > self.snapshot.last_index:
            return super().replicate(peer)
        self.send(peer, lab.InstallSnapshot(term=self.current_term, snapshot=self.snapshot))

    def follows(self, term):
        self.see_term(term)
        if term == self.current_term:
            self.role = "follower"
            self.reset_election_timer()
        return term == self.current_term

    def on_append_entries(self, sender, message):
        if message.prev_log_index >= self.snapshot.last_index:
            return super().on_append_entries(sender, message)
        is_current = self.follows(message.term)
        self.send(sender, AppendEntriesResponse(self.current_term, is_current, self.commit_index))

    def on_install_snapshot(self, sender, message):
        is_current, snapshot = self.follows(message.term), message.snapshot
        if is_current and snapshot.last_index > self.commit_index:
            if self.term_at(snapshot.last_index) != snapshot.last_term:
                self.log = []
                self.compact(snapshot)
                self.persist()
            self.commit_index = snapshot.last_index
        self.send(sender, AppendEntriesResponse(self.current_term, is_current, self.commit_index))
"""

#: An addition to a Raft that uses all names of the lab's snapshots for its own purposes.
OWN_NAMES = """
from hraft.lab import *

class InstallSnapshot:
    pass

class Storage:
    def compact(self):
        self.snapshot.append(len(self.log))

class Raft(Storage, Raft):
    def on_start(self):
        super().on_start()
        self.snapshot = []
        self.on_install_snapshot(InstallSnapshot())

    def on_install_snapshot(self, message):
        self.compact()
"""
