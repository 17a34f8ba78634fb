"""`hraft study`, and the page that teaches with it."""

import os
import re
import subprocess
import sys
from contextlib import suppress
from pkgutil import resolve_name
from random import Random

import click
import pytest
from click.testing import CliRunner

from hraft.cli.main import main
from hraft.cli.study import _play
from hraft.study import LESSONS, stories
from hraft.study.notation import table_of
from hraft.study.rules import RULES
from hraft.study.stage import STEPS, Stage, WrongStep, steps_in
from tests.support.paths import ROOT
from tests.support.requirements import needs_posix

PAGE = (ROOT / "docs" / "raft.md").read_text("utf-8")


def study(*words, typed=None, code=0):
    result = CliRunner().invoke(main, ["study", *words], input=typed, catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


def test_each_story_is_listed_and_plays_into_a_pipe():
    for name in stories():
        assert re.search(rf"^{name} +\w.*\.$", study(), re.MULTILINE)
        assert " leader " in study(name)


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


@pytest.mark.parametrize("seed", range(8))
def test_no_steps_break_the_stage_or_raft(seed):
    chance, stage = Random(seed), Stage()
    verbs = [*STEPS, *["timeout", "deliver", "settle", "propose", "restart", "pass-time"] * 3]
    for _ in range(500):
        verb, words = chance.choice(verbs), chance.choices(["n1", "n2", "n3", "n4", "11"], k=chance.randrange(3))
        try:
            stage.play(" ".join([verb, *words]) if verb != "voters" else "help")
        except WrongStep as error:
            if error.__cause__:  # A broken invariant.
                raise
        assert len(table_of(stage.cluster)) > 3


def test_a_voter_that_counts_on_a_crashed_leader_names_the_way_on():
    steps = "timeout n1\nsettle\ncrash n1\ntimeout n2\nsettle\n"
    [way_on] = re.findall(r"`(tick .*)`", study("-", typed=steps))
    assert "n2 leader" in study("-", typed=f"{steps}{way_on}\ntimeout n2\nsettle\n")


def test_empty_starts_a_node_that_was_added():
    assert "n4 follower of n1" in study("-", typed="timeout n1\nsettle\nadd n1 n4\nempty n4\npass-time 20\n")


def test_a_step_that_leaves_the_table_unchanged_says_what_it_did():
    assert "n1 follower term " in study("-", typed="restart n1\n")
    assert "line 3: n3 is a member already" in study("-", typed="timeout n1\nsettle\nadd n1 n3\n", code=2)


def test_a_follower_refuses_to_add_a_member_because_it_does_not_lead():
    assert "not the leader; ask n1" in study("-", typed="timeout n1\nsettle\nadd n2 n3\n")


def test_quit_ignores_case_like_the_steps():
    assert "timeout" not in study("-", typed="Quit\ntimeout n1\n")


def test_a_restart_ends_the_stall_of_a_disk():
    assert "n1 leader" in study("-", typed="stall n1\nrestart n1\ntimeout n1\nsettle\n")


@needs_posix
@pytest.mark.parametrize(
    ("story", "typed", "shown", "absent"),
    [
        ("-", b"oops\ntimeout n1\nquit\n", "line 1: .*pre-candidate", "Error"),
        ("election", b"\nq\n", "> campaign n1", "> deliver"),
        ("-", b"campaign n1\nquit\n", r"\x1b\[3\dmterm 2", "Error"),
        ("election", b"crash n1\nq\n", "takes no other steps", "> campaign n1"),
    ],
)
def test_a_terminal_waits_and_goes_on_after_a_wrong_step(monkeypatch, story, typed, shown, absent):
    keyboard, terminal = os.openpty()
    monkeypatch.delenv("NO_COLOR", raising=False)
    printed = b""
    with subprocess.Popen([sys.executable, "-m", "hraft", "study", story], stdin=terminal, stdout=terminal) as process:
        os.close(terminal)
        os.write(keyboard, typed)
        with suppress(OSError):
            while data := os.read(keyboard, 4096):
                printed += data
    os.close(keyboard)
    assert process.returncode == 0
    assert re.search(shown, printed.decode(), re.DOTALL)
    assert absent not in printed.decode()


def screens(monkeypatch, capsys, lines, without=None, is_typed=False):
    """Return what a terminal of 80 by 24 shows between two prompts."""

    def prompt(lines):
        for line in lines:
            click.echo("\f", nl=False)
            yield line

    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("LINES", "24")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setattr("builtins.input", lambda text: next(prompt([""])))
    _play(prompt(lines) if is_typed else lines, without, is_terminal=True, is_typed=is_typed)
    return [click.unstyle(page).splitlines() for page in capsys.readouterr().out.split("\f")]


@pytest.mark.parametrize(("name", "without"), [*((name, None) for name in stories()), *zip(RULES, RULES, strict=True)])
def test_a_story_fits_80_by_24(monkeypatch, capsys, name, without):
    pages = screens(monkeypatch, capsys, steps_in(stories()[name]), without)
    assert max(map(len, pages)) < 24
    assert max(len(line) for page in pages for line in page) <= 80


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
