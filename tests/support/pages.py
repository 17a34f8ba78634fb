"""The examples in the pages of the manual."""

import re
from textwrap import dedent

from tests.support.paths import ROOT


def command_blocks(text: str) -> list[str]:
    """Return the indented blocks of a Markdown text. Indented lines inside a fenced block don't count."""
    without_fences = re.sub(r"```.*?```", "", text, flags=re.DOTALL)
    return re.findall(r"(?:^    .*\n)+", without_fences, re.MULTILINE)


def blocks_of(page: str, heading: str) -> list[str]:
    """Return the blocks of commands between a heading and the next one."""
    section = (ROOT / "docs" / page).read_text("utf-8").partition(f"# {heading}\n")[2].partition("\n#")[0]
    blocks = command_blocks(section)
    assert blocks, heading
    return blocks


def first_block(page: str, heading: str) -> str:
    """Return the first indented block after a heading."""
    section = (ROOT / "docs" / page).read_text("utf-8").partition(f"# {heading}\n")[2]
    found = re.search(r"(?:^    .*\n+)+", section, re.MULTILINE)
    assert found, heading
    return dedent(found[0])
