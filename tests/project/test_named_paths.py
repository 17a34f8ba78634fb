"""Each path of the repository that a page names exists, so that moving a file also updates the pages."""

import re

import pytest

from tests.support.paths import ROOT

PATTERNS = "*.md", "docs/**/*.md", "benchmarks/**/*.md", "examples/*/*.md", "tests/**/*.md"
#: The changelog describes earlier releases, whose files may have moved since.
PAGES = sorted(page for pattern in PATTERNS for page in ROOT.glob(pattern) if page.name != "CHANGELOG.md")
TOP_FOLDERS = {".ci", ".github", "benchmarks", "distributions", "docs", "examples", "hraft", "tests", "twisted"}
PACKAGES = {path.parent.name for path in (ROOT / "hraft").rglob("__init__.py")}
#: A path with at least one slash that is not the rest of a URL or of an absolute path. It may contain the wildcard `*`.
PATH = re.compile(r"(?<![\w./*~$}>:@-])(?:\./)?([\w.-]+/[\w./*-]*)")


def named_paths(text):
    """Yield the paths that begin with a folder of the repository, and the paths of source files that begin with a package."""
    for found in PATH.findall(re.sub(r"\]\([^)]*\)", "]", text)):
        path = found.rstrip(".")
        has_placeholder = re.search(r"(^|[/_])[A-Z]{3,}(?!\w*\.md)", path)
        folder = path.partition("/")[0]
        if not has_placeholder and (folder in TOP_FOLDERS or (folder in PACKAGES and path.endswith(".py"))):
            yield path


def exists(path):
    """Return whether a path exists. A page may leave out the leading folders of a source file, as in `raft/node.py`."""
    if path.partition("/")[0] in TOP_FOLDERS:
        return any(ROOT.glob(path.rstrip("/")))
    return any(any((ROOT / folder).rglob(path)) for folder in ("hraft", "tests", "examples", "benchmarks"))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_the_paths_on_a_page_exist(page):
    assert [] == [path for path in named_paths(page.read_text("utf-8")) if not exists(path)]


def test_a_moved_file_is_found():
    text = "See `hraft/server/monotonic_reactor.py`, server/reactor.py and `tests/PACKAGE`. Run `pytest tests/kv/test_*.py`."
    assert ["hraft/server/monotonic_reactor.py", "server/reactor.py"] == [path for path in named_paths(text) if not exists(path)]
