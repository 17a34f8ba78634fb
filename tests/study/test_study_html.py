"""`hraft study --html`, and the play that its page contains. tests/study/test_page_in_browser.py opens the page."""

import json
import re

import pytest
from click.testing import CliRunner

from hraft.cli.main import main
from hraft.study import stories
from hraft.study.recording import record
from hraft.study.rules import RULES


def study(*words, typed=None, code=0):
    result = CliRunner().invoke(main, ["study", *map(str, words)], input=typed, catch_exceptions=False)
    assert code == result.exit_code, result.output
    return result.output


def play_in(page):
    return json.loads(re.search(r'type="application/json">(.*?)</script>', page.read_text("utf-8"))[1])


def recorded(steps, **options):
    return record("steps", enumerate(steps.split("; "), 1), **options)


def fates(recording):
    return [f"{arrow.sender}->{arrow.to} {arrow.label} {arrow.fate}" for arrow in recording.scenes[-1].messages]


@pytest.mark.parametrize("name", stories())
def test_each_message_of_a_story_arrives_after_it_was_sent(tmp_path, name):
    study(name, "--html", tmp_path / "page.html")
    messages = [message for scene in play_in(tmp_path / "page.html")["scenes"] for message in scene["messages"]]
    assert {True} == {each["sent_time"] < each["end_time"] for each in messages if each["fate"] != "waiting"}


@pytest.mark.parametrize("rule", RULES)
def test_the_page_ends_with_the_harm_that_the_command_prints(tmp_path, rule):
    study(rule, "--without", rule, "--html", tmp_path / "page.html")
    *earlier, last = play_in(tmp_path / "page.html")["frames"]
    assert f"Harm: {last['harm']}\n" in study(rule, "--without", rule)
    assert {""} == {frame["harm"] for frame in earlier}


def test_messages_are_delivered_lost_or_waiting():
    recording = recorded("campaign n1; drop n3; deliver n2")
    assert ["n1->n2 vote? delivered", "n1->n3 vote? lost", "n2->n1 yes waiting"] == fates(recording)


@pytest.mark.parametrize("obstacle", ["crash n3", "partition n3"])
@pytest.mark.parametrize("step", ["deliver", "settle"])
def test_a_message_that_cannot_arrive_is_lost(obstacle, step):
    assert "n1->n3 vote? lost" in fates(recorded(f"{obstacle}; campaign n1; {step}"))


def test_undo_keeps_the_earlier_history_and_the_play_goes_on():
    steps = "voters a b; campaign a; settle; propose a x; settle"
    undone, direct = recorded(f"{steps}; crash b; undo; propose a y; deliver"), recorded(f"{steps}; propose a y; deliver")
    assert fates(direct) == fates(undone)
    assert ["a tells its client: x is written"] == undone.frames[-1].answers
    assert ["The client of a waits for y."] == undone.frames[-1].waiting


def test_typed_steps_go_on_after_a_wrong_one():
    assert ["", "campaign n1"] == [frame.step for frame in recorded("campain n1; campaign n1", is_typed=True).frames]


def test_each_comment_is_shown():
    recording = recorded("# Title.; # One.; # Two,; # wrapped.; campaign n1; settle; # End")
    expected = [("Title.", ""), ("One.", ""), ("Two, wrapped.", "campaign n1"), ("Two, wrapped.", "settle"), ("End", "")]
    assert expected == [(recording.sentences[frame.sentence], frame.step) for frame in recording.frames]


def test_a_long_step_keeps_only_the_messages_that_can_be_seen():
    assert 0 < len(fates(recorded("campaign n1; pass-time 300"))) < 100


def test_a_wrong_step_writes_no_page(tmp_path):
    assert "line 2: " in study("-", "--html", tmp_path / "page.html", typed="settle\ncrash n9", code=2)
    assert [] == list(tmp_path.iterdir())


@pytest.mark.parametrize("name", ["missing/page.html", "."])
def test_a_file_that_cannot_be_written(tmp_path, name):
    assert "cannot write " in study("election", "--html", tmp_path / name, code=2)


def test_the_page_does_not_replace_its_steps(tmp_path):
    (tmp_path / "steps").write_text("settle")
    assert "another file" in study(tmp_path / "steps", "--html", tmp_path / "steps", code=2)
    assert "settle" == (tmp_path / "steps").read_text()


def test_the_option_needs_a_story(tmp_path):
    assert "needs a story" in study("--html", tmp_path / "page.html", code=2)
