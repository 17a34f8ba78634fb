"""The real Raft core under the hand of a student or a test: nothing happens unless a step says so.

clients    the writes that wait for an answer
cluster    the nodes with their disks and messages, and the checks of Raft's guarantees
harm       a cluster that lacks a rule, and what goes wrong in it
legend     explanations of the notation, each at its first use
notation   messages and logs as text
page/      a recording as one HTML page
recording  a run as frames, and the times of its messages
rules      the rules that `--without` can remove
stage      the steps on the real core, such as `timeout n1`
steps      the language of steps, which `hraft.lab` shares
stories/   steps with comments. Indented lines are what happened, which the tests compare
views      what the steps, the table and the page need from a cluster
"""

from __future__ import annotations

from importlib.resources import files

#: The stories that teach Raft, in the order of learning.
LESSONS = (
    "election",
    "replication",
    "terms",
    "split-vote",
    "one-vote",
    "saved-vote",
    "up-to-date",
    "previous-entry",
    "partition",
    "own-term",
    "figure-8",
)


def stories() -> dict[str, str]:
    """Return the text of each story by its name, the lessons first. The first line says what to notice."""
    paths = sorted((files(__name__) / "stories").iterdir(), key=lambda path: path.name)
    texts = {path.name.removesuffix(".txt"): path.read_text("utf-8") for path in paths if path.name.endswith(".txt")}
    return {name: texts[name] for name in (*LESSONS, *texts)}
