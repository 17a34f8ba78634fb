"""The documentation builds without warnings, every page is reachable, and no page needs another server."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from hraft.study import LESSONS
from hraft.study.rules import RULES
from tests.support.paths import ROOT
from tests.support.requirements import needs_library

pytestmark = [pytest.mark.long, needs_library("mkdocs", "docs"), needs_library("material", "docs")]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the site with mkdocs.yml, which turns warnings into errors: dead links, dead anchors, unreachable pages."""
    made = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", str(made)]
    # The theme announces its successor at each build.
    environment = {**os.environ, "NO_MKDOCS_2_WARNING": "1"}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    assert [] == [line for line in done.stderr.splitlines() if not line.startswith("INFO")]
    return made


def test_every_page_is_there(site: Path) -> None:
    """A page that is missing in the navigation is a warning; this checks that these warnings are enabled."""
    pages = {path.stem for path in (ROOT / "docs").rglob("*.md")}
    assert pages <= {path.stem for path in site.rglob("*.html")}
    assert len(pages) > 15


def test_no_page_asks_another_server(site: Path) -> None:
    """The documentation works offline, and no other server can track its readers."""
    asked = [
        f"{page.name}: {found}"
        for page in site.rglob("*.html")
        for found in re.findall(r"<(?:script|link|img)[^>]+(?:src|href)=\"(?:https?:)?//[^\"]+", page.read_text("utf-8"))
    ]
    assert [] == asked


def test_raft_md_links_each_lesson_with_and_without_its_rule(site: Path) -> None:
    linked = set(re.findall(r'href="(lessons/[^"]+)"', (site / "learn" / "raft.html").read_text("utf-8")))
    unsafe = [*(f"{rule}-without-{rule}" for rule in RULES), "partition-without-terms", "figure-8-without-own-term"]
    assert {f"lessons/{name}.html" for name in (*LESSONS, *unsafe)} == linked
    for link in linked:
        assert ("-without-" in link) == bool(re.search(r'"harm":"\w', (site / "learn" / link).read_text("utf-8"))), link


def test_each_lesson_links_raft_md_the_next_lesson_and_its_other_version(site: Path) -> None:
    def links_of(name: str) -> set[str]:
        return set(re.findall(r'<a href="([^"]+)"', (site / "learn" / "lessons" / name).read_text("utf-8")))

    for number, lesson in enumerate(LESSONS):
        common = {"../raft.html", *(f"{following}.html" for following in LESSONS[number + 1 : number + 2])}
        unsafe = {path.name for path in (site / "learn" / "lessons").glob(f"{lesson}-without-*.html")}
        assert common | unsafe == links_of(f"{lesson}.html")
        for name in unsafe:
            assert common | {f"{lesson}.html"} == links_of(name)
