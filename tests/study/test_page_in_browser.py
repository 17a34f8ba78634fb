"""The pages of `hraft study --html` in a real browser, on a projector and on a phone. Screenshots are stored in tests/.output."""

import os
import subprocess
import sys

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from hraft.cli.main import main
from hraft.study import LESSONS, stories
from hraft.study.page import page_of
from hraft.study.recording import record
from hraft.study.rules import RULES
from hraft.study.steps import steps_in
from tests.support.browser import OUTPUT, chromium
from tests.support.lab_students import hraft, solution_with
from tests.support.processes import PATIENCE_SECONDS
from tests.support.requirements import needs_posix

pytestmark = pytest.mark.long

#: Goes through all frames, and returns the elements that leave the screen or cut their words off.
CUT_OFF = """() => play.frames.flatMap((_, number) => {
    show(number);
    const isCut = (element) => element.scrollHeight > element.clientHeight + 2 || element.scrollWidth > element.clientWidth + 2;
    const cut = [...document.querySelectorAll("html, #sentence, #harm, #notes")].filter(isCut);
    return cut.map((element) => `${number} #${element.id}`);
})"""
#: Goes through all frames, and returns what is hard to read on a phone. The page may scroll, but only vertically.
UNREADABLE = """() => play.frames.flatMap((_, number) => {
    show(number);
    const all = (selector) => [...document.querySelectorAll(selector)];
    const isTooWide = (element) => element.scrollWidth > element.clientWidth + 1;
    const isTooHigh = (element) => element.scrollHeight > element.clientHeight + 2;
    const isTiny = (text) => parseFloat(getComputedStyle(text).fontSize) * text.getScreenCTM().a < 11;
    const isOutside = (element) => element.getBoundingClientRect().right > innerWidth;
    const faults = [
        ...all("html, #rule, #sentence, #step, #told, #clients, #notes, #harm").filter(isTooWide),
        ...all("#sentence, #step, #told, #clients, #notes, #harm").filter(isTooHigh),
        ...all("svg text").filter(isTiny),
        ...all(".node, button, summary, a").filter(isOutside),
    ];
    return faults.map((element) => `${number} ${element.tagName}#${element.id} ${element.textContent.slice(0, 30)}`);
})"""
PROJECTOR = {"width": 1280, "height": 720}
PHONES = {"upright": {"width": 390, "height": 844}, "sideways": {"width": 844, "height": 390}}
LINKS = [("Learning Raft", "../raft.html"), ("Without the rule previous-entry", "a.html"), ("Next lesson: <b>", 'b".html')]


@pytest.fixture(scope="module")
def browser():
    with chromium() as started:
        yield started


@pytest.fixture
def opened(browser, tmp_path):
    """Open the page of a play. The page must have no errors, and must request nothing."""
    path, complaints = tmp_path / "page.html", []
    page = browser.new_page(viewport=PROJECTOR, offline=True)
    page.on("console", lambda message: complaints.append(message.text))
    page.on("pageerror", lambda error: complaints.append(str(error)))
    page.on("request", lambda request: request.url == path.as_uri() or complaints.append(request.url))

    def open_page(*words, typed=None, recording=None):
        if recording:
            path.write_text(page_of(recording, links=LINKS), "utf-8")
        else:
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


def test_a_counterexample_opens_with_its_harm_and_draws_a_long_step_from_its_first_warning(browser, tmp_path):
    (tmp_path / "raft.py").write_text(solution_with("self.voted_for = None", "pass"), "utf-8")
    hraft("lab", "check", tmp_path / "raft.py", "--html", tmp_path / "page.html", code=1)
    with browser.new_page(viewport=PROJECTOR, offline=True) as page:
        page.goto((tmp_path / "page.html").as_uri())
        assert page.locator("#harm").bounding_box()["y"] < page.locator("#picture").bounding_box()["y"]
        assert "does not set voted_for to None" in page.inner_text("#sentence")
        page.keyboard.press("End")
        assert 0 < page.locator("#picture .warning").bounding_box()["x"] < PROJECTOR["width"] / 4


def test_keys_and_buttons_go_forward_and_back(opened):
    page = opened("-", typed="campaign n1\ndrop n3\ndeliver n2")
    for key, position in [("ArrowLeft", 0), ("ArrowRight", 1), ("End", 3), ("ArrowRight", 3), ("ArrowLeft", 2), ("Home", 0)]:
        page.keyboard.press(key)
        assert f"{position} / 3" == page.inner_text("#position")
    for button, expected in [("#forward", [2, 0, 0]), ("#forward", [1, 1, 0]), ("#forward", [1, 1, 1]), ("#back", [1, 1, 0])]:
        page.click(button)
        assert expected == [page.locator(f"#picture .message.{fate}").count() for fate in ("waiting", "lost", "delivered")]


def test_each_step_of_the_first_lesson_has_its_own_caption(opened):
    page = opened("election")
    while page.is_enabled("#forward"):
        caption = page.inner_text("#sentence")
        page.click("#forward")
        assert caption != page.inner_text("#sentence"), page.inner_text("#position")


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


def recorded(lesson, without=None):
    return record(lesson, steps_in(stories()[lesson]), without)


def student_recording():
    """Return a recording like that of a student's Raft: term 0, empty logs, many lines and a long safety violation."""
    recording = record("election", enumerate(["voters n1 n2 n3 n4 n5", "campaign n1", "deliver"], 1))
    for scene in recording.scenes:
        scene.columns_count = 0
        scene.changes = [replace(change, term=change.term - 1) for change in scene.changes]
    frames = [
        replace(frame, notes=[], nodes=[replace(node, term=node.term - 1, log=[]) for node in frame.nodes])
        for frame in recording.frames
    ]
    warning = "Warning: n2 sent its vote before it called `save`. " + "A crash at this point would lose the vote. " * 2
    harm = "n1 and n2 are both leaders of term 1, because n3 voted for each of them in that term (Election Safety). " * 3
    frames[-1] = replace(frames[-1], told=[*(f"n1->n2 message {number}" for number in range(39)), warning], harm=harm)
    return replace(recording, student_file="my_raft.py", frames=frames)


def test_a_note_is_shown_at_its_frame_and_all_notes_on_request(opened):
    recording = recorded("election")
    page = opened(recording=recording)
    assert "entry 1" in page.inner_text("#notes")
    for frame in recording.frames:
        assert frame.notes == page.locator("#notes p:visible").all_inner_texts()
        page.keyboard.press("ArrowRight")
    assert not page.is_visible("#all-notes")
    page.click("summary")
    assert [note for frame in recording.frames for note in frame.notes] == page.locator("#all-notes p:visible").all_inner_texts()
    page.keyboard.press("Escape")
    assert not page.is_visible("#all-notes")


def test_only_a_page_with_links_shows_links(opened):
    links = opened(recording=recorded("election")).locator("a").all()
    assert LINKS == [(link.inner_text(), link.get_attribute("href")) for link in links]
    assert 0 == opened("election").locator("a").count()


def test_text_in_backticks_is_code(opened):
    page = opened("-", typed="# Run `settle`, then `<b>x</b>`, but keep one `.")
    assert ["settle", "<b>x</b>"] == page.locator("#sentence code").all_inner_texts()
    assert "Run settle, then <b>x</b>, but keep one `." == page.inner_text("#sentence")


@pytest.mark.parametrize("phone", PHONES)
@pytest.mark.parametrize(("lesson", "without"), [("election", None), ("previous-entry",) * 2, ("figure-8", "own-term")])
def test_a_lesson_is_readable_on_a_phone(opened, phone, lesson, without):
    page = opened(recording=recorded(lesson, without))
    page.set_viewport_size(PHONES[phone])
    assert [] == page.evaluate(UNREADABLE)
    page.screenshot(path=OUTPUT / f"lesson-{lesson}-{phone}.png")
    diagram, log = page.locator("#picture .now").bounding_box(), page.locator(".node").first.bounding_box()
    assert (phone == "upright") == (log["y"] >= diagram["y"] + diagram["height"])


@pytest.mark.parametrize("phone", PHONES)
def test_long_logs_are_readable_on_a_phone(opened, phone):
    writes = [f"propose n1 word{number}" for number in range(12)]
    page = opened("-", typed="\n".join(["campaign n1", "settle", *writes, "settle"]))
    page.set_viewport_size(PHONES[phone])
    assert [] == page.evaluate(UNREADABLE)
    page.screenshot(path=OUTPUT / f"lesson-long-logs-{phone}.png")


def test_the_raft_of_a_student(opened):
    page = opened(recording=student_recording())
    assert "with my_raft.py" == page.inner_text("#rule")
    assert not page.is_visible("summary")
    assert 5 == page.locator(".node", has_text="empty").count()
    assert [] == page.evaluate(CUT_OFF)
    page.screenshot(path=OUTPUT / "lesson-student.png")
    assert "save" == page.inner_text("#told p:first-child code")
    told, third_line = page.locator("#told").bounding_box(), page.locator("#told p").nth(2).bounding_box()
    assert third_line["y"] + third_line["height"] <= told["y"] + told["height"] <= page.locator("#harm").bounding_box()["y"]
    for size in PHONES.values():
        page.set_viewport_size(size)
        assert [] == page.evaluate(UNREADABLE)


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
