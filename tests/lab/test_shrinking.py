"""Reducing the steps of a failed run."""

from hraft.lab.shrinking import Shrinker
from hraft.lab.student_file import StudentFile
from tests.support.lab_students import switched

TWO_LEADERS = [("campaign", "n1"), ("campaign", "n2"), ("deliver", "n3"), ("deliver", "n3->n1", "n3->n2")]


def test_all_replays_share_one_budget(monkeypatch):
    """The budget is sufficient for any single replay of these steps."""
    monkeypatch.setattr("hraft.lab.shrinking._EVENTS_COUNT", 150)
    shrinker = Shrinker(StudentFile("raft.py", switched("votes-twice")))
    for _ in range(10):
        shrinker.shrink(TWO_LEADERS)
    assert shrinker.is_exhausted
