"""The stories of `hraft study` are transcripts: a change of behaviour shows as a diff that somebody has to read.

`UPDATE_TRANSCRIPTS=1` writes them anew. Commit the diff only when you understand it.
"""

import os

import pytest

from hraft.study import stories
from hraft.study.stage import Stage
from hraft.study.steps import steps_in
from tests.support.paths import ROOT


@pytest.mark.parametrize("name", stories())
def test_story(name):
    stage, happened = Stage(), ""
    for _, line in steps_in(stories()[name]):
        happened += "\n    ".join([line, *stage.play(line)]) + "\n"
    if os.environ.get("UPDATE_TRANSCRIPTS"):
        (ROOT / "hraft" / "study" / "stories" / f"{name}.txt").write_text(happened, "utf-8")
    assert stories()[name] == happened, "set UPDATE_TRANSCRIPTS=1, and read the diff"


def test_there_are_stories():
    assert len(stories()) >= 11
