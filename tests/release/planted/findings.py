"""Read and write the table of tests/release/planted/findings.md, so that single rows can be updated."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from statistics import median

from tests.release.planted.planted_bug import ROOT, PlantedBug
from tests.release.planted.table import BUGS

PAGE = ROOT / "tests" / "release" / "planted" / "findings.md"
HEADING = "## Findings\n"
_ROW = re.compile(r"^\| (\w*\d[^|]*) \| [^|]* \| ([^|]*) \| ([^|]*) \| ([^|]*) \|$", re.MULTILINE)
_NONE = "-"


@dataclass(frozen=True, slots=True)
class Finding:
    """The result for one bug:

    the first failed test, the number of worlds up to the first failure, and its message. Empty fields were not found or not
    searched.
    """

    test: str = ""
    worlds: str = ""
    broken: str = ""

    @property
    def worlds_count(self) -> int | None:
        """The number of worlds; None if none failed."""
        return int(self.worlds) if self.worlds.isdigit() else None

    def updated(self, later: Finding) -> Finding:
        """Merge the results of a later run, which may contain only tests or only worlds."""
        found = replace(self, test=later.test) if later.test else self
        return replace(found, worlds=later.worlds, broken=later.broken) if later.worlds else found


def read(text: str) -> dict[str, Finding]:
    """Return the findings of a page by rule."""
    rows = _ROW.finditer(text.partition(HEADING)[2])
    cells = (["" if cell == _NONE else cell.strip("`") for cell in row.groups()] for row in rows)
    return {rule: Finding(*found) for rule, *found in cells}


def write(text: str, later: dict[str, Finding]) -> str:
    """Return the page with updated findings. The text above the table does not change."""
    findings = read(text)
    for rule, finding in later.items():
        findings[rule] = findings.get(rule, Finding()).updated(finding)
    return "\n".join((text.partition(HEADING)[0] + HEADING, *_summary(findings), "", *_table(findings), ""))


def _summary(findings: dict[str, Finding]) -> Iterator[str]:
    found = [findings.get(bug.rule, Finding()) for bug in BUGS]
    counts = sorted(count for finding in found if (count := finding.worlds_count) is not None)
    missed = [bug.rule for bug, finding in zip(BUGS, found, strict=True) if not finding.test and finding.worlds_count is None]
    yield f"- {len(BUGS)} bugs; unit tests find {sum(bool(finding.test) for finding in found)}."
    if counts:
        first = sum(count == 1 for count in counts)
        yield (
            f"- The simulator finds {len(counts)}: {first} in its first world, half of them within {median(counts):g}, "
            f"all within {counts[-1]}."
        )
    yield f"- {sum(bool(bug.unseen) for bug in BUGS)} cannot be found by the simulator, for the reason in the last column."
    yield f"- Not found at all: {', '.join(missed) or 'none'}."


def _table(findings: dict[str, Finding]) -> Iterator[str]:
    yield "| rule | bug | first unit test that fails | worlds | message of the simulator, or why it cannot find the bug |"
    yield "| --- | --- | --- | --- | --- |"
    for bug in BUGS:
        yield _line(bug, findings.get(bug.rule, Finding()))


def _line(bug: PlantedBug, finding: Finding) -> str:
    test = f"`{finding.test}`" if finding.test else _NONE
    broken = bug.unseen if bug.unseen and not finding.broken else finding.broken
    return f"| {bug.rule} | {bug.what} | {test} | {finding.worlds or _NONE} | {broken or _NONE} |"
