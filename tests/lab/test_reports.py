"""What `hraft lab check` reports, and in which order it tries its runs."""

import json
import re
from pathlib import Path

import pytest

from hraft.lab import stages
from hraft.lab.runner import LabRunner
from hraft.lab.student_file import StudentFile
from tests.support.lab_students import SOLUTION, hraft, replay, solution_with, switched

pytestmark = pytest.mark.integration

VOTE = "        is_vote_free = "
RESPONSE = "message: AppendEntriesResponse) -> None:\n"
KEEPS_VOTE = solution_with("self.voted_for = None", "pass")


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def check(source, *words, code=0):
    Path("raft.py").write_text(source, "utf-8")
    return hraft("lab", "check", "raft.py", *words, code=code)


def page_of(source):
    check(source, "--html", "page.html", code=1)
    return json.loads(re.search('application/json">(.*?)</script>', Path("page.html").read_text("utf-8"))[1])


def folded(source, steps):
    runner = LabRunner(StudentFile("raft.py", source), is_folded=True)
    return [runner.play(step) for step in steps.split(";")][-1]


def test_a_check_that_passes_names_each_deviation_once_with_steps_that_show_it():
    source = solution_with(VOTE, f"        self.reset_election_timer()\n{VOTE}")
    output = check(source.replace(f"{RESPONSE}        self.adopt_later_term(message.term)\n", RESPONSE), "--runs", 20)
    assert "No bug was found" in output
    assert output.count("resets its election timer without granting") == output.count("but stays in term") == 1
    warnings = re.findall(r"(Warning: .*) \(Section .*\n\n((?:    .*\n)+)", output)
    assert len(warnings) == 2
    for warning, steps in warnings:
        assert len(steps.splitlines()) <= 8
        assert warning in hraft("study", "-", "--with", "raft.py", typed=steps)


def test_a_long_step_warns_about_each_kind_of_deviation():
    source = solution_with(VOTE, f"        self.reset_election_timer()\n{VOTE}").replace("self.voted_for = None", "pass")
    told = replay(source, "campaign n1; campaign n2; campaign n3; pass-time 100")[1]
    assert "resets its election timer without granting" in told
    assert "does not set voted_for to None" in told
    assert "does not grant its vote" in told


def test_the_solution_gets_no_warning():
    assert "Warning" not in check(SOLUTION, "--runs", 20)


def test_a_counterexample_begins_with_the_bug():
    output = check(switched("votes-twice"), code=1)
    opening = output.partition("# Step 1")[0]
    assert "(Election Safety)" in opening
    assert re.search(r"first warning is in step \d+: n\d has already voted", opening)


def test_deliveries_that_change_nothing_are_folded_but_not_in_a_replay():
    steps = "campaign n1; settle; heartbeat n1; heartbeat n1; heartbeat n1; propose n1 a; deliver n1->n2"
    told = folded(SOLUTION, steps)
    assert told[0] == "... 3 messages change no role, term, vote, log or commit index (n1->n2)"
    assert "  n2 appends 1.1:a" in told
    assert "messages change no" not in replay(SOLUTION, steps)[1]


def test_a_response_that_can_count_towards_a_majority_is_not_folded():
    steps = "voters n1 n2 n3 n4 n5; campaign n1; settle; heartbeat n1; heartbeat n1; propose n1 a; deliver n2; deliver n1"
    assert folded(SOLUTION, steps)[1:] == ["n2->n1 AppendEntriesResponse term 1 match 1"]


@pytest.mark.parametrize("line", ["assert self.count < 5", "self.send(sender, message)"])
def test_a_delivery_with_an_error_or_a_warning_is_not_folded(line):
    source = SOLUTION + (
        "\n    count = 0\n    def on_append_entries_response(self, sender, message):\n        self.count += 1\n"
        f"        if self.count == 5: message = AppendEntriesResponse(0, False, 0); {line}\n"
    )
    told = folded(source, "campaign n1; settle; heartbeat n1; heartbeat n1; deliver; deliver")
    assert told[0].startswith("... 2 messages")
    assert told[1].endswith("->n1 AppendEntriesResponse term 1 match 0")


def test_the_page_opens_with_the_bug_and_has_minor_messages():
    page = page_of(switched("figure-8"))
    assert page["frames"][0]["harm"] == page["frames"][-1]["harm"] != ""
    assert "by counting replicas" in page["sentences"][0]
    assert {each["is_minor"] for each in page["scenes"][-1]["messages"]} == {True, False}


def test_the_page_keeps_the_messages_at_the_first_warning_of_a_long_step():
    page = page_of(KEEPS_VOTE)
    last = page["frames"][-1]
    warning = last["first_warning"]
    assert warning["time"] < last["end"] - 30
    assert (warning["node"], warning["time"]) in [(each["to"], each["end_time"]) for each in page["scenes"][-1]["messages"]]


def test_a_bug_of_the_last_stage_is_found_after_the_first_runs_of_the_others():
    source = solution_with("self.persist()  # Otherwise a crash", "# Otherwise a crash")
    output = check(source, code=1)
    assert output.count("passed 100 runs") == 3
    assert re.search(r"Stage 4 of 4, crashes \.+ failed in run", output)


@pytest.mark.parametrize(("ending", "levels", "code"), [("", (1, 2, 3, 4), 0), ("\n    del on_command\n", (1,), 1)])
def test_each_run_of_each_written_stage_is_tried_once(monkeypatch, ending, levels, code):
    tried, try_run = [], stages._try_run

    def record(file, level, seed, number, *others):
        tried.append((level, number))
        return try_run(file, level, seed, number, *others)

    monkeypatch.setattr(stages, "_try_run", record)
    monkeypatch.setattr(stages, "FIRST_RUNS_COUNT", 2)
    check(SOLUTION + ending, "--runs", 5, code=code)
    assert tried == [(level, number) for numbers in ((0, 1), (2, 3, 4)) for level in levels for number in numbers]


def test_the_papers_spelling_gets_a_warning_before_and_after_the_counterexample():
    output = check(solution_with("self.commit_index = index", "self.commitIndex = index"), code=1)
    for part in (output.partition("Stage 1")[0], output.partition("\nHarm: ")[2]):
        assert "sets self.commitIndex, but the lab reads only self.commit_index" in part


@pytest.mark.parametrize("name", ["commitIndex", "currentTerm", "votedFor"])
def test_the_papers_spelling_fails_no_check(name):
    source = SOLUTION + f"\n    def __init__(self): self.{name} = 0\n"
    assert f"Warning: line {len(source.splitlines())} of raft.py sets self.{name}" in check(source, "--runs", 1)


@pytest.mark.parametrize(
    "ending",
    [
        "class Note:\n    def __init__(self): self.votedFor = None",
        "    votedFor = property(None, lambda self, name: setattr(self, 'voted_for', name))\n"
        "    def forget(self): self.votedFor = None",
    ],
)
def test_the_papers_spelling_is_fine_in_a_property_and_in_another_class(ending):
    assert StudentFile("raft.py", f"{SOLUTION}\n{ending}\n").warnings == []
