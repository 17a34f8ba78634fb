"""`hraft lab` and `hraft study --with`."""

import re
from pathlib import Path

import pytest

from tests.support.lab_students import SOLUTION, hraft, solution_with, switched
from tests.support.paths import ROOT

COMMAND = "    def on_command(self, command: str) -> None:\n"


@pytest.fixture(autouse=True)
def file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Path("raft.py")


def test_new_never_overwrites(file):
    hraft("lab", "new", file)
    file.write_text("mine")
    assert "exists already" in hraft("lab", "new", "--solved", file, code=2)
    assert file.read_text() == "mine"
    assert "cannot write" in hraft("lab", "new", "missing/raft.py", code=2)


def test_the_check_names_the_next_method(file):
    hraft("lab", "new", file)
    assert "Write on_election_timeout next" in hraft("lab", "check", file, code=1)
    file.write_text(SOLUTION + "\n    def on_command(self, command): ...\n    def on_append_entries_response(self, *_): ...\n")
    output = hraft("lab", "check", file, "--runs", 12, code=1)
    assert "passed 12 runs" in output
    assert "Write on_command next" in output


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_solution_passes_however_it_is_saved(file, encoding):
    hraft("lab", "new", "--solved", file)
    file.write_bytes((file.read_text("utf-8") + "# größer\n").replace("\n", "\r\n").encode(encoding))
    output = hraft("lab", "check", file, "--runs", 2, "--html", "page.html")
    assert "No bug was found in 8 runs" in output
    assert "correct" not in output.lower()
    assert not Path("page.html").exists()


def test_the_printed_steps_replay_the_failure_and_pass_on_the_solution(file):
    file.write_text(switched("votes-twice"))
    output = hraft("lab", "check", file, "--html", "page.html", code=1)
    [harm] = re.findall("^Harm: (.*)", output, re.MULTILINE)
    assert harm in Path("page.html").read_text("utf-8")
    narrated = "\n".join(re.findall("^> .*", output, re.MULTILINE))
    listed = output.partition("steps.txt:")[2].partition("Then run")[0]
    for steps in (narrated, listed):
        assert harm in hraft("study", "-", "--with", file, typed=steps)
    file.write_text(SOLUTION)
    assert "Harm" not in hraft("study", "-", "--with", file, typed=listed)


def test_print_appears_in_its_place_in_a_replay_and_not_in_the_search(file, monkeypatch):
    stops = []
    monkeypatch.setattr("sys.breakpointhook", lambda: stops.append(1))
    handler = "message: RequestVote) -> None:\n"
    file.write_text(solution_with(handler, f"{handler}        print('hello', self.name); breakpoint()\n"))
    assert "hello" not in hraft("lab", "check", file, "--runs", 2)
    assert not stops
    output = hraft("study", "-", "--with", file, typed="campaign n1\ndeliver n2\nundo\n")
    assert "    n1->n2 RequestVote term 1 last 0.0\nhello n2\n      n2 is a follower" in output
    assert stops == [1]


@pytest.mark.parametrize("line", ["1 / 0", "while True: pass", "self.role = 1; return", "def (:"])
def test_an_error_in_the_code_exits_with_1(file, line):
    file.write_text(solution_with(COMMAND, f"{COMMAND}        {line}\n"))
    for words in (["study", "-"], ["study", "-", "--html", "page.html"]):
        output = hraft(*words, "--with", file, typed="campaign n1\nsettle\npropose n1 x\n", code=1)
        assert "Error: " in output
        assert "Traceback" not in output
    assert "Error: " in hraft("lab", "check", file, "--runs", 1, code=1)


def test_a_failure_that_does_not_repeat_is_reported_as_such(file):
    fail_twice = "        with open('calls', 'a') as calls: calls.write('x'); assert calls.tell() > 2\n"
    file.write_text(solution_with(COMMAND, COMMAND + fail_twice))
    assert "must behave the same each time" in hraft("lab", "check", file, "--runs", 1, code=1)


def test_a_class_attribute_of_an_earlier_run_causes_no_failure(file):
    file.write_text(SOLUTION + "\n    starts = []\n    def __init__(self): self.starts.append(1); assert self.starts == [1]\n")
    assert "No bug was found" in hraft("lab", "check", file, "--runs", 3)


def test_the_page_never_replaces_the_students_file(file):
    file.write_text(switched("votes-twice"))
    hraft("lab", "check", file, "--html", file, code=2)
    hraft("study", "election", "--with", file, "--html", file, code=2)
    assert file.read_text() == switched("votes-twice")


def test_wrong_command_lines(file):
    assert "hraft lab new" in hraft("lab", "check", file, code=2)
    assert "cannot be combined" in hraft("study", "-", "--with", file, "--without", "terms", code=2)
    assert "needs a file of steps" in hraft("study", "--with", file, code=2)


def test_the_manual_quotes_a_real_report(file):
    file.write_text(switched("any-log"))
    steps = "campaign n1; deliver n1->n2 n2->n1; propose n1 c; deliver n1->n3 n3->n1; campaign n2; deliver n2->n3 n3->n2"
    [quoted] = re.findall(r"```text\n(.*?)```", (ROOT / "docs" / "learn/lab.md").read_text("utf-8"), re.DOTALL)
    assert hraft("study", "-", "--with", file, typed=steps.replace(";", "\n")).endswith(quoted)
