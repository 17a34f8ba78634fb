"""`hraft study`, and the page that teaches with it."""

import json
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

from hraft.cli.learning.study import play
from hraft.cli.main import main
from hraft.study import LESSONS, stories
from hraft.study.legend import MESSAGE_NOTES, Legend
from hraft.study.notation import table_of
from hraft.study.rules import RULES
from hraft.study.stage import Stage
from hraft.study.steps import STEPS, WrongStep, steps_in
from tests.support.paths import ROOT
from tests.support.requirements import needs_posix
from tests.support.study_steps import play_at_random


def study(*words, typed=None, code=0):
    result = CliRunner().invoke(main, ["study", *words], input=typed, catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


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
    play(Stage(without), prompt(lines) if is_typed else lines, without, is_terminal=True, is_typed=is_typed)
    return [click.unstyle(page).splitlines() for page in capsys.readouterr().out.split("\f")]


PAGE = (ROOT / "docs" / "learn/raft.md").read_text("utf-8")
RULES_PAGE = (ROOT / "docs" / "internals" / "raft-rules.md").read_text("utf-8")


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
    names = re.findall(r"`(\w+\.[\w.]+)`", RULES_PAGE)
    assert len(names) > 20
    assert all(callable(resolve_name(f"hraft.raft.{name}")) for name in names)


def test_the_page_quotes_what_its_lessons_print():
    sections = re.findall(r"^    hraft study ([^\n]+)\n(.*?)(?=\n##|\n    hraft study )", PAGE, re.MULTILINE | re.DOTALL)
    assert len(sections) == 11
    for words, text in sections:
        printed = " ".join(study(*words.split()).split())
        quoted = [" ".join(line.split()) for line in text.splitlines() if line.startswith("    ")]
        assert [line for line in quoted if line not in printed] == []


def test_the_page_names_each_lesson_and_the_function_of_each_rule():
    assert all(re.search(rf"hraft study {name}\b", PAGE) for name in LESSONS)
    assert all(f".{rule.name}`" in RULES_PAGE for rule in RULES.values())


def test_the_steps_of_the_page_end_with_a_refused_vote():
    assert re.search(
        "n2 refused to vote for n3 .* less up to date", study("-", typed=re.search(r"```text\n(.*?)```", PAGE, re.DOTALL)[1])
    )


def test_time_alone_elects_a_leader():
    assert re.search(r"n[23] +leader", study("-", typed="timeout n1\nsettle\ncrash n1\npass-time 60"))


@pytest.mark.parametrize(
    ("explanation", "use"),
    [
        ("**state machine**", "State Machine Safety"),
        ("`last 1.1` is", "RequestVote term 2 last 1.1"),
        ("## The rule of terms", "exceptions"),
        ("**election timeout**", "**candidate**"),
    ],
)
def test_the_page_explains_a_term_before_it_uses_the_term(explanation, use):
    assert PAGE.index(explanation) < PAGE.index(use)


def test_the_page_has_the_names_of_the_paper_and_the_steps_of_the_network():
    assert all(f"`{name}" in PAGE for name in ("nextIndex", "matchIndex", "prevLogIndex", "reorder", "duplicate"))


def test_the_first_lesson_teaches_timeouts_and_heartbeats():
    printed = study("election")
    assert all(words in printed for words in ("election timeout", "random", "> heartbeat n1", "resets the election timer"))


def test_the_printed_steps_of_a_lesson_can_be_pasted():
    def without_comments(printed):
        return [line for line in printed.splitlines() if not line.startswith("#")]

    printed = study("election")
    steps = [line for line in printed.splitlines() if line.startswith("> ")]
    assert without_comments(study("-", typed="\n".join(steps))) == without_comments(printed)


@pytest.mark.parametrize("step", ["voters 5", "voters n1:1, 2"])
def test_wrong_voters_show_the_right_form(step):
    message = " ".join(study("-", typed=step, code=2).split())
    assert "`voters n1 n2 n3`" in message
    assert "`voters n1:1,2 n2:1 n3:1`" in message


@pytest.mark.parametrize("step", ["settle", "pass-time 3", "restart n2"])
def test_no_line_repeats_the_table(step):
    last = study("-", typed=f"campaign n1\nsettle\n{step}\n").rpartition(f"> {step}\n")[2]
    assert last.split()[:2] == ["node", "role"]
    assert len(re.findall(r"^ +n\d ", last, re.MULTILINE)) == 3


@pytest.mark.parametrize("lesson", LESSONS)
def test_only_comments_precede_the_first_step(lesson):
    assert all(line.startswith("#") for line in study(lesson).partition("\n> ")[0].splitlines())


@pytest.mark.parametrize(
    ("lesson", "notation", "note"),
    [
        ("election", " last 1.1", "(last 3.2"),
        ("election", "2.2:noop", "(3.2:x"),
        ("election", " after 1.1", "(after:"),
        ("election", " heartbeat commit", "(heartbeat:"),
        ("replication", " match 3", "(match:"),
        ("replication", " refused 3:", "(refused 3"),
        ("split-vote", " round 1", "(round:"),
        ("previous-entry", " truncate from 3", "(truncate from"),
        ("probe-and-replicate", " next ", "(next:"),
    ],
)
def test_a_notation_is_explained_once_at_its_first_use(lesson, notation, note):
    steps = re.sub(r"(?m)^#.*", "", study(lesson)).split("\n> ")
    first = next(step for step in steps if notation in step)
    assert [step for step in steps if note in step] == [first]


def test_the_first_lesson_has_no_note_that_it_does_not_need():
    assert not re.search(r"\((probe|next|round|match|s in a log|A tick|PreVote|0\.0)", study("election"))


def test_an_empty_log_has_a_note():
    assert any(note.startswith("0.0:") for note in Legend(MESSAGE_NOTES).new_notes(["  n1->n2 RequestVote term 1 last 0.0"]))


def test_each_note_fits_one_line():
    assert max(len(f"    ({note})") for _, note in Stage.NOTES) <= 80


def test_a_section_number_names_its_source():
    assert not any(re.search(r"Section [\d.]+\)", text) for text in stories().values())


@pytest.mark.parametrize(
    ("step", "fates"),
    [
        ("heartbeat n1", ["append 3 waiting", "append 4 waiting", "heartbeat waiting"]),
        ("reorder n1->n2", ["append 3 waiting", "append 4 delivered"]),
        ("duplicate n1->n2", ["append 3 delivered", "append 3 waiting", "append 4 delivered", "append 4 waiting"]),
    ],
)
def test_the_html_page_draws_the_messages_of_a_step(tmp_path, step, fates):
    page = tmp_path / "page.html"
    study("-", "--html", str(page), typed=f"campaign n1\nsettle\npropose n1 x\npropose n1 y\n{step}\n")
    recording = json.loads(re.search(r'type="application/json">(.*?)</script>', page.read_text("utf-8"))[1])
    arrows = [f"{each['label']} {each['fate']}" for each in recording["scenes"][-1]["messages"] if each["to"] == "n2"]
    assert sorted(arrows[2:]) == fates  # The first two messages belong to the election.


@pytest.mark.slow
def test_each_story_is_listed_and_plays_into_a_pipe():
    for name in stories():
        assert re.search(rf"^{name} +\w.*\.$", study(), re.MULTILINE)
        assert " leader " in study(name)


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "without"), [*((name, None) for name in stories()), *zip(RULES, RULES, strict=True), ("partition", "terms")]
)
def test_a_story_fits_80_by_24(monkeypatch, capsys, name, without):
    pages = screens(monkeypatch, capsys, steps_in(stories()[name]), without)
    assert max(map(len, pages)) < 24
    assert max(len(line) for page in pages for line in page) <= 80


@pytest.mark.slow
@pytest.mark.parametrize("without", [None, "terms"])
@pytest.mark.parametrize("seed", range(4))
def test_random_steps_give_a_page(tmp_path, seed, without):
    steps = play_at_random(seed, 100, without).played
    options = ["--without", without] if without else []
    assert "Wrote " in study("-", "--html", str(tmp_path / "page.html"), *options, typed="\n".join(steps))
