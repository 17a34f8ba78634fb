"""A bug that removes one rule from hraft. Tests that do not find it prove nothing about that rule.

The bugs are listed in `bugs_of_*.py`. The replaced text must occur exactly once in its file; it is as short as possible, so
that other changes rarely affect it.
"""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from pathlib import Path

from tests.support.paths import ROOT


@dataclass(frozen=True, slots=True)
class PlantedBug:
    """A bug that removes one rule."""

    #: The id in tests/scenarios.md, with a letter if there are several bugs.
    rule: str
    what: str
    #: File, old text, new text.
    edits: tuple[tuple[str, str, str], ...]
    #: Why no simulated world can find it; empty if one should.
    unseen: str = ""

    @property
    def area(self) -> str:
        """The package of the bug: raft, storage, ..."""
        return Path(self.edits[0][0]).parts[1]


def bug(rule: str, what: str, module: str, *texts: str, unseen: str = "") -> PlantedBug:
    """Alternating old and new texts in one module, for example "raft/election"."""
    pairs = zip(texts[::2], texts[1::2], strict=True)
    return PlantedBug(rule, what, tuple((f"hraft/{module}.py", *pair) for pair in pairs), unseen)


def both(rule: str, what: str, *bugs: PlantedBug, unseen: str = "") -> PlantedBug:
    """Several redundant checks that are removed together."""
    return PlantedBug(rule, what, tuple(edit for one in bugs for edit in one.edits), unseen)


def planted(bug: PlantedBug, root: Path = ROOT) -> dict[str, str]:
    """Return the changed files. Raises ValueError if the code no longer matches the table."""
    texts: dict[str, str] = {}
    for file, old, new in bug.edits:
        text = texts.get(file) or (root / file).read_text("utf-8")
        if text.count(old) != 1:
            raise ValueError(f"{bug.rule}: {file} has {text.count(old)} times, not once: {old!r}")
        texts[file] = text.replace(old, new)
    return texts


def plant(bug: PlantedBug, folder: Path) -> None:
    """Copy the package to `folder`, with the bug."""
    shutil.copytree(ROOT / "hraft", folder / "hraft")  # With the compiled files. Python compiles those with the bug again.
    for file, text in planted(bug).items():
        (folder / file).write_text(text, "utf-8")
