"""The real Raft core under the hand of a student or a test: nothing happens unless a step says so.

cluster    the nodes with their disks and messages, and the checks of Raft's guarantees
notation   messages and logs as text
stage      the steps, such as `timeout n1`
stories/   steps with comments. Indented lines are what happened, which the tests compare
"""

from __future__ import annotations

from importlib.resources import files


def stories() -> dict[str, str]:
    """Return the text of each story by its name. The first line says what to notice."""
    paths = sorted((files(__name__) / "stories").iterdir(), key=lambda path: path.name)
    return {path.name.removesuffix(".txt"): path.read_text("utf-8") for path in paths if path.name.endswith(".txt")}
