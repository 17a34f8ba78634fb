"""Steps on a student's Raft: the properties, the timers, the disk, and the reports of errors in the student's code."""

from bdb import BdbQuit

import pytest

from hraft.lab import AppendEntries, Entry
from hraft.lab.failures import CodeError
from hraft.lab.student_file import StudentFile
from hraft.study.steps import WrongStep
from tests.support.lab_students import SOLUTION, STARTER, replay, solution_with, switched

ELECTED = "campaign n1; settle; "
APPEND = "        self.log.append(Entry(self.current_term, command))\n"


@pytest.mark.parametrize(
    ("mistake", "steps", "property_name", "warning"),
    [
        ("votes-twice", "campaign n1; campaign n2; deliver n3; deliver n3->n1 n3->n2", "Election Safety", "n3 has already voted"),
        ("command-replaces-uncommitted", ELECTED + "propose n1 a; propose n1 b", "Leader Append-Only", ""),
        (
            "no-previous-term",
            "voters n1:1,3 n2:1,2 n3:1,3; campaign n1; settle; propose n1 a; settle",
            "Log Matching",
            "lacks the previous entry 2.3",
        ),
        ("any-log", ELECTED + "propose n1 a; settle n3; campaign n3; settle", "Leader Completeness", "is more up to date"),
        (
            "always-truncates",
            ELECTED + "heartbeat n1; propose n1 a; reorder n1->n2; deliver n2->n1; heartbeat n1; reorder n1->n2; deliver n2",
            "State Machine Safety",
            "has no conflicting entry",
        ),
        ("command-appended-twice", ELECTED + "propose n1 a; settle", "Validity", ""),
        ("timer-is-not-reset", "pass-time 60", "Liveness", ""),
        ("heartbeats-only-with-entries", "pass-time 60", "Liveness", ""),
        ("commit-is-not-sent", ELECTED + "propose n1 a; pass-time 60", "Liveness", ""),
        ("all-are-needed", "crash n3; pass-time 600", "Liveness", "stays a candidate"),
    ],
)
def test_only_the_mistake_violates_the_property(mistake, steps, property_name, warning):
    runner, told = replay(switched(mistake), steps)
    assert runner.failure.property_name == property_name
    assert warning in told.partition("Look first")[2]
    assert "Reread Section 5." in told
    runner, told = replay(switched(""), steps)
    assert runner.failure is None
    assert "Warning" not in told


def test_a_leader_that_was_elected_before_a_commit_must_have_the_entry():
    steps = ELECTED + "propose n1 a; deliver n1->n2; campaign n3; reorder n3->n2; deliver n2->n3 n2->n1"
    assert replay(switched("any-log"), steps)[0].failure.property_name == "Leader Completeness"


def test_two_commands_with_one_index_and_term_violate_log_matching():
    source = solution_with("self.log.append(entry)", "self.log.append(Entry(entry.term, None))")
    assert "stood for 1.1:a (Log Matching)" in replay(source, ELECTED + "propose n1 a; settle")[0].harm


def test_two_committed_entries_at_one_index_violate_state_machine_safety():
    steps = ELECTED + "propose n1 a; drop; campaign n2; settle n1; propose n2 b; settle n1; entries-per-message 0; heartbeat n2"
    assert (
        "but n1 commits 1.1:a (State Machine Safety)"
        in replay(switched("commit-beyond-new-entries"), steps + "; deliver")[0].harm
    )
    assert replay(switched(""), steps + "; deliver")[0].harm is None


def test_a_minority_need_not_make_progress():
    runner, told = replay(SOLUTION, ELECTED + "crash n2; propose n1 a; pass-time 650 n3")
    assert runner.failure is None
    assert "is written" not in told


def test_a_restart_finds_what_was_saved_and_nothing_else():
    source = solution_with("        self.persist()  # The leader counts itself as a replica.\n", "")
    _, told = replay(source, ELECTED + "propose n1 a; settle; restart n1; restart n2; log")
    assert "Warning: n1 loses 1.1:a" in told
    assert "n1 follower term 1 log [] commit 0\nn2 follower term 1 log [1] commit 0" in told


def test_nodes_share_neither_class_attributes_nor_lose_their_disk_to_init():
    source = SOLUTION + "\n    seen = []\n\n    def __init__(self):\n        self.seen.append(self.name)\n        self.log = []\n"
    runner, _ = replay(source, ELECTED + "propose n1 a; settle; restart n2")
    assert runner.failure is None
    assert [server.node.seen for server in runner.cluster.servers.values()] == [["n1"], ["n2"], ["n3"]]
    assert runner.cluster.servers["n2"].node.log[1] == Entry(1, "a")


def test_a_client_learns_that_its_write_was_replaced():
    _, told = replay(SOLUTION, ELECTED + "propose n1 a; drop; campaign n2; settle; propose n2 b; pass-time 5")
    assert "n1 tells its client: a is not written" in told
    assert "n2 tells its client: b is written" in told


def test_a_single_node_commits_alone():
    assert "a is written" in replay(SOLUTION, "voters n1; campaign n1; propose n1 a")[1]


def test_undo_takes_back_a_failure():
    runner, _ = replay(switched("votes-twice"), "campaign n1; campaign n2; deliver n3; deliver n3->n1; deliver n3->n2")
    runner.play("undo")
    assert runner.harm is None
    assert runner.play("deliver n3->n2")[-2].startswith("Look first at the first warning, in step 3")


@pytest.mark.parametrize("step", ["snapshot n1", "add n1 n4", "remove n1 n2", "empty n4", "read n1 1", "help transfer"])
def test_steps_beyond_figure_2_are_refused(step):
    with pytest.raises(WrongStep, match="without --with"):
        replay(SOLUTION, step)


@pytest.mark.parametrize(
    ("line", "message", "is_quoted"),
    [
        ("{}['x']", "n1.on_command raised KeyError: 'x'", True),
        ("raise SystemExit(0)", "raised SystemExit", True),
        ("self.on_command(command)", "raised RecursionError", True),
        ("while True: pass", "endless loop", True),
        ("for entry in self.log: self.log.append(entry)", "endless loop", True),
        ("[0 for _ in iter(int, 1)]", "endless loop", True),
        (
            "while True:\n            try: [0 for _ in iter(int, 1)]\n            except BaseException: pass",
            "endless loop",
            False,
        ),
        ("while True: self.log.append(Entry(1, None)); self.persist()", "endless loop", True),
        ("while True: self.replicate_to_all()", "a flood of messages", True),
        ("self.send('n2', 'hello')", "send() takes a message", True),
        ("self.send(self.name, RequestVote(1, 0, 0))", "name of another node (n2, n3)", True),
        ("self.send('n2', RequestVote('1', 0, 0))", "must be an integer", True),
        ("self.send('n2', RequestVoteResponse(1, None))", "vote_granted must be True or False", True),
        ("self.send('n2', AppendEntries(1, -1, 0, [], 0))", "must not fall below 1", True),
        ("self.send('n2', AppendEntries(1, 0, 0, self.log[0], 0))", "entries must be a sequence", True),
        ("self.send('n2', AppendEntries(1, 0, 0, self.log, 0))", "an entry of term 0", True),
        ("self.log[0].term = 1", "cannot assign to field 'term'", True),
        ("return RequestVote(1, 0, 0)", "use self.send", False),
        ("self.role = 'Leader'", 'self.role must be "follower"', False),
        ("self.voted_for = 1", "self.voted_for must be the name", False),
        ("self.log = []", "must stay the placeholder", False),
        ("self.log.append(command)", "only Entry objects, but contains 'a'", False),
        ("self.log.append(Entry(command, 1))", "the term of an Entry", False),
        ("self.log.append(Entry(1, 'noop'))", "or None for a no-op", False),
        ("del self.log", "needs its attribute self.log", False),
    ],
)
def test_an_error_has_a_clear_message_with_only_the_students_lines(line, message, is_quoted):
    runner, _ = replay(solution_with(APPEND, f"        {line}\n        return\n"), ELECTED + "propose n1 a")
    first, *quoted = runner.conclusion()
    assert first.startswith("Error: ")
    assert message in first
    assert all(place.startswith("  raft.py, line ") for place in quoted[::2])
    assert f"    {line}" in quoted or not is_quoted


@pytest.mark.parametrize("steps", ["entries-per-message 0; settle", "entries-per-message 0; pass-time 99", "tick n1 1000; " * 9])
def test_typed_steps_that_would_fail_a_right_raft_are_refused(steps):
    with pytest.raises(WrongStep, match="first"):
        replay(SOLUTION, ELECTED + "propose n1 a; " + steps)


@pytest.mark.parametrize(
    ("old", "new", "warning"),
    [
        ("self.voted_for = None", "pass", "n3 enters term 2, but does not set voted_for to None"),
        ("self.voted_for = sender", "self.votedFor = sender", "n2 grants its vote to n1, but voted_for is None"),
    ],
)
def test_the_first_warning_names_the_slip(old, new, warning):
    _, told = replay(solution_with(old, new), ELECTED + "campaign n2; deliver n3")
    assert told.partition("Warning: ")[2].startswith(warning)


def test_leaving_the_debugger_is_no_error_of_the_student(monkeypatch):
    def quit_like_python_3_14():
        exec("raise SystemExit(1)", {"__name__": "pdb"})

    monkeypatch.setattr("sys.breakpointhook", quit_like_python_3_14)
    with pytest.raises(BdbQuit):
        replay(solution_with(APPEND, "        breakpoint()\n"), ELECTED + "propose n1 a")


def test_endless_retries_are_a_flood():
    source = solution_with("max(self.next_index[sender] - 1, self.match_index[sender] + 1)", "self.next_index[sender]")
    runner, told = replay(source, "voters n1:1 n2 n3; campaign n1; settle")
    assert "a flood of messages" in runner.harm
    assert len(told.splitlines()) < 100


@pytest.mark.parametrize(
    ("source", "message"),
    [
        (SOLUTION + "    def broken(self)\n", "has a syntax error"),
        ("x = 1\0", "null bytes"),
        ("", "must define `class Raft"),
        ("class Raft: pass", "must define `class Raft"),
        ("import nonesuch", "raised ModuleNotFoundError"),
        ("while True: pass", "endless loop"),
        (solution_with(APPEND, "        __import__('time').sleep(1)\n"), "remove the call of sleep"),
        (solution_with("def on_command", "async def on_command"), "remove `async`"),
        ("from threading import Lock", "remove the import of threading"),
    ],
    ids=range(9),
)
def test_a_file_that_cannot_be_loaded(source, message):
    with pytest.raises(CodeError, match=message):
        StudentFile("raft.py", source)


def test_methods_are_empty_until_they_do_something():
    source = STARTER + "\n    def on_command(self, command):\n        raise NotImplementedError\n"
    source += "\n    def on_heartbeat_timeout(self):\n        print()\n\n    del on_request_vote\n"
    file = StudentFile("raft.py", source)
    assert all(map(file.is_empty, ("on_command", "on_request_vote", "on_append_entries")))
    assert not file.is_empty("on_heartbeat_timeout")


def test_a_message_does_not_change_with_the_senders_list():
    log = [Entry(1, "a")]
    message = AppendEntries(1, 0, 0, log, leader_commit=0)
    log.clear()
    assert message.entries == (Entry(1, "a"),)


def test_the_solution_has_at_most_200_lines():
    assert len(SOLUTION.splitlines()) <= 200
