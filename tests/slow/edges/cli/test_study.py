"""The slow tests that belong to tests/cli/test_study.py."""

import os
import re
import subprocess
import sys
from contextlib import suppress
from random import Random

import pytest

from hraft.study import stories
from hraft.study.notation import table_of
from hraft.study.rules import RULES
from hraft.study.stage import Stage
from hraft.study.steps import STEPS, WrongStep, steps_in
from tests.cli.study_cases import screens, study
from tests.support.requirements import needs_posix
from tests.support.study_steps import play_at_random


def test_each_story_is_listed_and_plays_into_a_pipe():
    for name in stories():
        assert re.search(rf"^{name} +\w.*\.$", study(), re.MULTILINE)
        assert " leader " in study(name)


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


@pytest.mark.parametrize(
    ("name", "without"), [*((name, None) for name in stories()), *zip(RULES, RULES, strict=True), ("partition", "terms")]
)
def test_a_story_fits_80_by_24(monkeypatch, capsys, name, without):
    pages = screens(monkeypatch, capsys, steps_in(stories()[name]), without)
    assert max(map(len, pages)) < 24
    assert max(len(line) for page in pages for line in page) <= 80


@pytest.mark.parametrize("without", [None, "terms"])
@pytest.mark.parametrize("seed", range(4))
def test_random_steps_give_a_page(tmp_path, seed, without):
    steps = play_at_random(seed, 100, without).played
    options = ["--without", without] if without else []
    assert "Wrote " in study("-", "--html", str(tmp_path / "page.html"), *options, typed="\n".join(steps))
