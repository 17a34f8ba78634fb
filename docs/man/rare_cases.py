"""The page of rare cases, made from the docstrings of the private modules that implement them."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from python_api import with_links

PACKAGE = Path(__file__).resolve().parents[2] / "hraft"
#: The text of a docstring before this sentence is for developers.
MARK = "The rest of this text is for users, and appears in docs/reference/rare-cases.md."
SECTIONS = {
    "Settings": "client/mirrors/settings/__init__.py",
    "A command after hraft is killed": "cli/locking/guard.py",
    "The HTTP API": "web/api.py",
    "Leases and keys that expire": "web/store/leases.py",
    "Very high revisions": "web/admin/revision.py",
    "The etcd API": "etcd/__init__.py",
    "Different states in your own state machine": "node/corruption_check.py",
}


def lines() -> Iterator[str]:
    """Return the lines of the page."""
    for title, path in SECTIONS.items():
        docstring = ast.get_docstring(ast.parse((PACKAGE / path).read_text("utf-8"))) or ""
        _, text = docstring.split(MARK)
        yield f"\n## {title}"
        for paragraph in text.strip().split("\n\n"):
            # A wrapped line can begin with a character such as `>`, which Markdown would interpret.
            yield with_links(re.sub(r"\n(?!- |\d\. ) *", " ", paragraph))
