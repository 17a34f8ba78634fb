"""The pages of `hraft study --html` in a real browser, on a screen of a projector. Screenshots are stored in tests/.output."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
from click.testing import CliRunner

from hraft.cli.main import main
from hraft.study import LESSONS
from hraft.study.rules import RULES
from tests.support.browser import OUTPUT, chromium
from tests.support.processes import PATIENCE_SECONDS
from tests.support.requirements import needs_posix

#: Goes through all frames, and returns the elements that leave the screen or cut their words off.
CUT_OFF = """() => play.frames.flatMap((_, number) => {
    show(number);
    const isCut = (element) => element.scrollHeight > element.clientHeight + 2 || element.scrollWidth > element.clientWidth + 2;
    return [...document.querySelectorAll("html, #sentence, #harm")].filter(isCut).map((element) => `${number} #${element.id}`);
})"""


@pytest.fixture(scope="module")
def browser():
    with chromium() as started:
        yield started


@pytest.fixture
def opened(browser, tmp_path):
    """Open the page of a play. The page must have no errors, and must request nothing."""
    path, complaints = tmp_path / "page.html", []
    page = browser.new_page(viewport={"width": 1280, "height": 720}, offline=True)
    page.on("console", lambda message: complaints.append(message.text))
    page.on("pageerror", lambda error: complaints.append(str(error)))
    page.on("request", lambda request: request.url == path.as_uri() or complaints.append(request.url))

    def open_page(*words, typed=None):
        result = CliRunner().invoke(main, ["study", *words, "--html", str(path)], input=typed, catch_exceptions=False)
        assert 0 == result.exit_code, result.output
        page.goto(path.as_uri())
        return page

    yield open_page
    page.close()
    assert [] == complaints


@pytest.mark.parametrize(
    ("lesson", "without"), [*((lesson, None) for lesson in LESSONS), *((rule, rule) for rule in RULES), ("figure-8", "own-term")]
)
def test_a_lesson_fits_the_screen_and_shows_harm_only_without_its_rule(opened, lesson, without):
    page = opened(lesson, *(["--without", without] if without else []))
    assert [] == page.evaluate(CUT_OFF)
    page.screenshot(path=OUTPUT / f"lesson-{lesson}-{without or 'safe'}.png")
    assert bool(without) == page.is_visible("#harm")


def test_keys_and_buttons_go_forward_and_back(opened):
    page = opened("-", typed="campaign n1\ndrop n3\ndeliver n2")
    for key, position in [("ArrowLeft", 0), ("ArrowRight", 1), ("End", 3), ("ArrowRight", 3), ("ArrowLeft", 2), ("Home", 0)]:
        page.keyboard.press(key)
        assert f"{position} / 3" == page.inner_text("#position")
    for button, expected in [("#forward", [2, 0, 0]), ("#forward", [1, 1, 0]), ("#forward", [1, 1, 1]), ("#back", [1, 1, 0])]:
        page.click(button)
        assert expected == [page.locator(f"#picture .message.{fate}").count() for fate in ("waiting", "lost", "delivered")]


def test_crashes_partitions_and_answers_are_shown(opened):
    page = opened("-", typed="campaign n1\nsettle\npartition n3\npropose n1 x\nsettle\ncrash n2")
    page.keyboard.press("End")
    assert 1 == page.locator("#picture .lane.down").count()
    assert page.locator("#picture .partition").count() > 0
    assert "n1 tells its client: x is written" == page.inner_text("#clients")


@pytest.mark.parametrize("word", ["</script><b>x</b>", "<!--<script>", "\"'`\\&amp;", "$play${script}", "größe✓"])
def test_the_words_of_a_student_stay_text(opened, word):
    page = opened("-", typed=f"# Write {word}.\ncampaign n1\nsettle\npropose n1 {word}\nsettle")
    page.keyboard.press("End")
    assert f"Write {word}." == page.inner_text("#sentence")
    assert f"n1 tells its client: {word} is written" == page.inner_text("#clients")
    assert f"entry 3 of term 2: {word}" == page.locator(".cell title").last.text_content()
    assert 0 == page.locator("b").count()


def test_a_long_play_of_nine_nodes(opened):
    names = [f"long-name-{number}" for number in range(9)]
    writes = [f"propose {names[0]} w{number}\nsettle" for number in range(100)]
    page = opened("-", typed="\n".join([f"voters {' '.join(names)}", f"campaign {names[0]}", "pass-time 1000", *writes]))
    page.keyboard.press("End")
    page.screenshot(path=OUTPUT / "lesson-nine-nodes.png")
    assert 9 == page.locator(".node").count()
    assert 9 == page.locator(".cell", has_text="entry 102 of term 2: w99").count()
    assert page.locator("#picture .message").count() < 400
    assert 720 == page.evaluate("document.documentElement.scrollHeight")


@needs_posix
def test_steps_typed_on_a_terminal_become_a_page(browser, tmp_path):
    keyboard, terminal = os.openpty()
    os.write(keyboard, b"campaign n1\nwrong\nsettle\nquit\n")
    command = [sys.executable, "-m", "hraft", "study", "-", "--html", tmp_path / "page.html"]
    subprocess.run(command, stdin=terminal, capture_output=True, check=True, timeout=PATIENCE_SECONDS)
    os.close(terminal)
    os.close(keyboard)
    with browser.new_page() as page:
        page.goto((tmp_path / "page.html").as_uri())
        assert "0 / 2" == page.inner_text("#position")
