"""`hraft study`, and the page that teaches with it."""

import re
from pkgutil import resolve_name

import pytest

from hraft.study import LESSONS
from hraft.study.rules import RULES
from hraft.study.steps import STEPS
from tests.cli.study_cases import screens, study
from tests.support.paths import ROOT

PAGE = (ROOT / "docs" / "raft.md").read_text("utf-8")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_as_people_save_it(tmp_path, encoding):
    (tmp_path / "steps").write_bytes("# mine\r\n\r\n    timeout  n2  # first\r\n    settle".encode(encoding))
    assert re.search(r"n2 +leader +2 ", study(str(tmp_path / "steps")))


@pytest.mark.parametrize(
    "step",
    [
        "timeot n1",
        "timeout",
        "timeout n9",
        "tick n1 x",
        "tick n1 999999999",
        "tick n3",
        "save n1",
        "voters a:3,2",
        "play",
        "  oops",
    ],
)
def test_a_wrong_step_has_its_line(step):
    assert "line 2: " in study("-", typed=f"crash n3\n{step}\n", code=2)


def test_a_voter_that_counts_on_a_crashed_leader_names_the_way_on():
    steps = "timeout n1\nsettle\ncrash n1\ntimeout n2\nsettle\n"
    [way_on] = re.findall(r"`(tick .*)`", study("-", typed=steps))
    assert "n2 leader" in study("-", typed=f"{steps}{way_on}\ntimeout n2\nsettle\nlog\n")


def test_empty_starts_a_node_that_was_added():
    assert "n4 follower of n1" in study("-", typed="timeout n1\nsettle\nadd n1 n4\nempty n4\npass-time 20\nlog\n")


def test_a_member_cannot_be_added_twice():
    assert "line 3: n3 is a member already" in study("-", typed="timeout n1\nsettle\nadd n1 n3\n", code=2)


def test_a_follower_refuses_to_add_a_member_because_it_does_not_lead():
    assert "not the leader; ask n1" in study("-", typed="timeout n1\nsettle\nadd n2 n3\n")


def test_quit_ignores_case_like_the_steps():
    assert "timeout" not in study("-", typed="Quit\ntimeout n1\n")


def test_a_restart_ends_the_stall_of_a_disk():
    assert "n1 leader" in study("-", typed="stall n1\nrestart n1\ntimeout n1\nsettle\nlog\n")


def test_the_beginning_the_help_and_a_long_log_fit_80_by_24(monkeypatch, capsys):
    steps = ["help", "voters n1:" + ",".join(["1"] * 30)]
    pages = screens(monkeypatch, capsys, enumerate(steps), "own-term", is_typed=True)
    assert len(pages) == 3
    assert all(verb in " ".join(pages[1]) for verb in STEPS)
    assert max(map(len, pages)) < 23
    assert max(len(line) for page in pages for line in page) <= 80


def test_the_list_fits_80_by_24_and_begins_with_the_lessons():
    lines = study().splitlines()
    assert tuple(line.split()[0] for line in lines[: len(LESSONS)]) == LESSONS
    assert len(lines) < 24
    assert max(map(len, lines)) <= 80


def test_a_play_without_a_rule_ends_at_the_harm_or_says_that_there_was_none():
    assert study("up-to-date", "--without", "up-to-date").endswith("(State Machine Safety)\n")
    assert "did no harm" in study("-", "--without", "one-vote", typed="campaign n1\nsettle\n")
    assert "own-term" in study("election", "--without", "votes", code=2)


def test_the_functions_for_the_rules_of_figure_2_exist():
    names = re.findall(r"`(\w+\.[\w.]+)`", PAGE.partition("## The rules")[2].partition("\n## ")[0])
    assert len(names) > 20
    assert all(callable(resolve_name(f"hraft.raft.{name}")) for name in names)


def test_the_page_quotes_what_its_lessons_print():
    sections = re.findall(r"^    hraft study ([^\n]+)\n(.*?)(?=\n##|\n    hraft study )", PAGE, re.MULTILINE | re.DOTALL)
    assert len(sections) == 7
    for words, text in sections:
        printed = " ".join(study(*words.split()).split())
        quoted = [" ".join(line.split()) for line in text.splitlines() if line.startswith("    ")]
        assert [line for line in quoted if line not in printed] == []


def test_the_page_names_each_lesson_and_the_function_of_each_rule():
    assert all(re.search(rf"hraft study {name}\b", PAGE) for name in LESSONS)
    assert all(f".{rule.name}`" in PAGE for rule in RULES.values())


def test_the_steps_of_the_page_end_with_a_refused_vote():
    assert re.search(
        "n2 refused to vote for n3 .* less up to date", study("-", typed=re.search(r"```text\n(.*?)```", PAGE, re.DOTALL)[1])
    )


def test_time_alone_elects_a_leader():
    assert re.search(r"n[23] +leader", study("-", typed="timeout n1\nsettle\ncrash n1\npass-time 60"))
