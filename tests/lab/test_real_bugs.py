"""Bugs that public Raft implementations have had get a warning, and harmless mistakes do not hide the cause of a failure."""

import re
from pathlib import Path

import pytest

from hraft.lab.stages import DEFAULT_RUNS_COUNT, search
from hraft.lab.student_file import StudentFile
from tests.support import lab_snapshots
from tests.support.lab_students import MISTAKES, SOLUTION, VARIANTS, hraft, replay, solution_with, switched

pytestmark = pytest.mark.integration

#: Additions to the solution. With this one, a leader steps down after eight heartbeats without a majority of responses.
STEPS_DOWN = """
class Raft(Raft):
    def become_leader(self):
        self.heard, self.heartbeats_count = {self.name}, 0
        super().become_leader()

    def on_append_entries_response(self, sender, message):
        if self.role == "leader":
            self.heard.add(sender)
        super().on_append_entries_response(sender, message)

    def on_heartbeat_timeout(self):
        self.heartbeats_count += 1
        if self.heartbeats_count % 8 == 0:
            if not self.is_majority(len(self.heard)):
                self.role = "follower"
                return
            self.heard = {self.name}
        super().on_heartbeat_timeout()
"""
ASSERTS_SIZE = """
class Raft(Raft):
    def {method}(self, *arguments):
        assert len(self.peers) in (2, 4)
        return super().{method}(*arguments)
"""
RESETS_ONCE_FOR_A_VOTE = """
class Raft(Raft):
    def on_request_vote(self, sender, message):
        if (message.term, sender) == (self.current_term, self.voted_for):
            return self.send(sender, RequestVoteResponse(self.current_term, True))
        super().on_request_vote(sender, message)
"""
#: Harmless mistakes with the election timer, each as an addition to any file.
TIMER_MISTAKES = {
    "each vote request": """
class Raft(Raft):
    def on_request_vote(self, sender, message):
        self.reset_election_timer()
        super().on_request_vote(sender, message)
""",
    "an earlier term": """
class Raft(Raft):
    def on_append_entries(self, sender, message):
        if message.term < self.current_term:
            self.reset_election_timer()
        super().on_append_entries(sender, message)
""",
    "no granted vote": """
class Raft(Raft):
    def on_request_vote(self, sender, message):
        self.reset_election_timer = lambda: None
        super().on_request_vote(sender, message)
        del self.reset_election_timer
""",
}
RESET = "        self.reset_election_timer()\n"
LATE_RESET = solution_with(f"{RESET}\n        # Two logs", "\n        # Two logs").replace(
    "        for index, entry in enumerate", f"{RESET}        for index, entry in enumerate"
)
#: For each bug, a file that passes the check with it, and words of its warning.
BUGS = {
    "half of the votes": (
        solution_with("count > (len(self.peers) + 1) / 2", "count >= len(self.peers) // 2 + 1"),
        "2 of 4 votes",
    ),
    "half of the replicas": (solution_with("self.is_majority(replicas)", "replicas > len(self.peers) // 2"), "only 2 of 4 nodes"),
    "half of the votes, and a later error with four nodes": (
        solution_with("count > (len(self.peers) + 1) / 2", "count > len(self.peers) // 2")
        + ASSERTS_SIZE.format(method="on_command"),
        "the other half can elect one",
    ),
    "no reset for a refused message": (LATE_RESET, "even a message that is refused"),
    "a reset for an earlier term": (SOLUTION + TIMER_MISTAKES["an earlier term"], "for an AppendEntries of an earlier term"),
    "no reset for a granted vote": (SOLUTION + TIMER_MISTAKES["no granted vote"], "when it grants its vote"),
    "a leader clears its vote": (
        SOLUTION + STEPS_DOWN.replace('self.role = "follower"', 'self.role, self.voted_for = "follower", None'),
        "forgets its vote",
    ),
}
RIGHT_FILES = {
    "solution": SOLUTION,
    "steps down": SOLUTION + STEPS_DOWN,
    "asserts its size at the start": SOLUTION + ASSERTS_SIZE.format(method="on_start"),
    "asserts its size later": SOLUTION + ASSERTS_SIZE.format(method="is_majority"),
    "resets once for a vote": SOLUTION + RESETS_ONCE_FOR_A_VOTE,
    "snapshots": lab_snapshots.SOLUTION,
    "snapshots as in etcd": lab_snapshots.second_solution(),
    # Figure 2 lets the commit index decrease if it is taken literally, which gets a warning.
    **{f"variant {name}": switched(name) for name in VARIANTS if "literal-commit-rule" not in name},
}


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def check(source):
    """Return the output of a check that passes."""
    Path("raft.py").write_text(source, "utf-8")
    return hraft("lab", "check", "raft.py", "--runs", 100)


def advice(source, steps):
    """Return the report's lines about where to look and what to read, without the name of the warning."""
    runner, told = replay(source, steps)
    assert runner.failure
    return re.findall(r"^(?:Look first .*?, in |Reread )(.*)", told, re.MULTILINE)


@pytest.mark.parametrize("name", BUGS)
def test_a_bug_without_harm_in_the_stages_gets_a_warning_with_steps_that_show_it(name):
    source, words = BUGS[name]
    warnings = re.findall(r"(Warning: .*) \(Section .*\n\n((?:    .*\n)+)", check(source))
    [(warning, steps)] = [each for each in warnings if words in each[0]]
    assert warning in hraft("study", "-", "--with", "raft.py", typed=steps)


@pytest.mark.parametrize("name", RIGHT_FILES)
def test_a_right_file_passes_without_a_warning(name):
    assert "Warning" not in check(RIGHT_FILES[name])


@pytest.mark.parametrize("timer_mistake", TIMER_MISTAKES)
@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_mistake_with_the_timer_does_not_change_where_to_look_first(mistake, timer_mistake):
    with_both = switched(mistake) + TIMER_MISTAKES[timer_mistake]
    result = search(StudentFile("raft.py", with_both), MISTAKES[mistake], DEFAULT_RUNS_COUNT, seed=0)
    steps = ";".join(" ".join(step) for step in result.steps)
    found = advice(with_both, steps)
    assert "timer" not in "".join(found)
    if "pass-time" not in steps:  # Only while time passes can the timer change what happens.
        assert advice(switched(mistake), steps) == found


def test_a_timer_is_not_named_as_the_cause_of_a_lost_write():
    source = solution_with(" and self.log[index].term == self.current_term", "") + TIMER_MISTAKES["each vote request"]
    Path("raft.py").write_text(source, "utf-8")
    output = hraft("lab", "check", "raft.py", code=1)
    assert "resets its election timer without granting" in output
    assert re.search("The first warning that is not about a timer .* by counting replicas", output)
    assert re.search("Look first .* by counting replicas", output)
    assert "Reread Section 5.4.2" in output


def test_a_timer_is_not_named_as_the_cause_of_a_conflict_with_a_snapshot():
    old, new, words = lab_snapshots.BUGS["always keeps later entries"]
    source = lab_snapshots.solution_with(old, new)
    basic, header, subclass = source.partition("class Raft(BasicRaft)")
    Path("raft.py").write_text(basic + header + subclass.replace("self.reset_election_timer()", "pass"), "utf-8")
    output = hraft("lab", "check", "raft.py", code=1)
    assert re.search(f"Look first .*{words}", output)


def test_a_leader_that_cannot_go_back_past_its_match_index_is_told_where_that_index_begins():
    source = solution_with("dict.fromkeys(self.peers, 0)", "dict.fromkeys(self.peers, self.last_index)")
    source = source.replace("            self.replicate(sender)\n", "")
    Path("raft.py").write_text(source, "utf-8")
    told = hraft("lab", "check", "raft.py", code=1)
    assert "a new leader sets matchIndex to 0" in told
