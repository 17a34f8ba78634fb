"""The examples in the pages of the manual."""

from __future__ import annotations

import re
from textwrap import dedent

from tests.support.paths import ROOT


def first_block(page: str, heading: str) -> str:
    """Return the first indented block after a heading."""
    section = (ROOT / "docs" / page).read_text("utf-8").partition(f"# {heading}\n")[2]
    found = re.search(r"(?:^    .*\n+)+", section, re.MULTILINE)
    assert found, heading
    return dedent(found[0])
