"""A hook of MkDocs that adds the lessons of `hraft study` to the site, and links them from raft.md.

The pages only exist in the site, so raft.md has a placeholder instead of links that would be dead in the repository.
"""

from typing import Any

from mkdocs.structure.files import File, Files

from hraft.study import LESSONS, stories
from hraft.study.page import page_of
from hraft.study.recording import record
from hraft.study.rules import RULES
from hraft.study.steps import steps_in

PLACEHOLDER = "<!-- The site links the pages of the lessons here. -->"
RULE_OF_LESSON = {**{rule: rule for rule in RULES}, "partition": "terms", "figure-8": "own-term"}


def _file_name_of(lesson: str, without: str | None = None) -> str:
    if without:
        return f"{lesson}-without-{without}.html"
    return f"{lesson}.html"


def _path_of(lesson: str, without: str | None = None) -> str:
    return f"learn/lessons/{_file_name_of(lesson, without)}"


def _links_of(lesson: str, without: str | None) -> list[tuple[str, str]]:
    """Return the links to raft.md, to the other version of the lesson, and to the next lesson."""
    links = [("Learning Raft", "../raft.html")]
    if without:
        links.append(("With all rules", _file_name_of(lesson)))
    elif rule := RULE_OF_LESSON.get(lesson):
        links.append((f"Without the rule {rule}", _file_name_of(lesson, rule)))
    if lesson != LESSONS[-1]:
        following = LESSONS[LESSONS.index(lesson) + 1]
        links.append((f"Next lesson: {following}", _file_name_of(following)))
    return links


def on_files(files: Files, config: Any) -> Files:
    """Add a page for each lesson, and another one without its rule."""
    texts = stories()
    for lesson, without in (*((lesson, None) for lesson in LESSONS), *RULE_OF_LESSON.items()):
        page = page_of(record(lesson, steps_in(texts[lesson]), without), links=_links_of(lesson, without))
        files.append(File.generated(config, _path_of(lesson, without), content=page))
    return files


def on_page_markdown(markdown: str, **_: Any) -> str:
    """Replace the placeholder by a table of the lessons."""
    if PLACEHOLDER not in markdown:
        return markdown
    texts = stories()
    rows = ["| play in the browser | what it shows | see the harm |", "| --- | --- | --- |"]
    for lesson in LESSONS:
        title = texts[lesson].splitlines()[0].removeprefix("# ")
        harm = ""
        if rule := RULE_OF_LESSON.get(lesson):
            harm = f"[without {rule}](lessons/{_file_name_of(lesson, rule)})"
        rows.append(f"| [{lesson}](lessons/{_file_name_of(lesson)}) | {title} | {harm} |")
    return markdown.replace(PLACEHOLDER, "\n".join(rows))
