"""The fifth stage points at each typical bug, passes right code, and leaves the runs of the other stages as they were."""

import pytest

from hraft.lab.moves import Level
from hraft.lab.stages import DEFAULT_RUNS_COUNT, FIRST_RUNS_COUNT, search, shortest_deviations
from hraft.lab.student_file import StudentFile
from tests.support.lab_snapshots import BUGS, OPTIMISTIC_SOLUTION, SOLUTION, second_solution, solution_with
from tests.support.lab_students import hraft, replay

pytestmark = pytest.mark.integration

#: These bugs do no harm in the first runs, so the check only warns of them.
ONLY_WARNED = ("acknowledges its own last index", "commits later entries", "does not reset the timer", "stays a candidate")


@pytest.mark.parametrize("bug", BUGS)
def test_the_report_points_at_the_bug(bug):
    old, new, advice = BUGS[bug]
    source = solution_with(old, new)
    file = StudentFile("raft.py", source)
    result = search(file, Level.SNAPSHOTS, FIRST_RUNS_COUNT if bug in ONLY_WARNED else DEFAULT_RUNS_COUNT, seed=0)
    if bug in ONLY_WARNED and result.steps is None:
        [(deviation, _)] = shortest_deviations(file, [result])
        assert advice in deviation.text
        return
    assert len(result.steps) <= 15
    runner, _ = replay(source, ";".join(" ".join(step) for step in result.steps))
    report = "\n".join(runner.conclusion())
    assert advice in report
    assert ("Reread Section 5.1" if bug == "ignores a later term" else "Reread Section 7") in report


@pytest.mark.parametrize("variant", ["solution", "optimistic", "", "no-op eager fast-backtracking", "pipelining", "one-entry"])
def test_right_code_passes_without_a_warning(variant):
    sources = {"solution": SOLUTION, "optimistic": OPTIMISTIC_SOLUTION}
    file = StudentFile("raft.py", sources.get(variant) or second_solution(variant))
    result = search(file, Level.SNAPSHOTS, FIRST_RUNS_COUNT, seed=0)
    assert (None, {}) == (result.failure, result.deviations)


def test_a_counterexample_can_be_drawn_and_replayed(tmp_path):
    file, page = tmp_path / "raft.py", tmp_path / "page.html"
    old, new, advice = BUGS["always drops later entries"]
    file.write_text(solution_with(old, new), "utf-8")
    output = hraft("lab", "check", file, "--runs", 100, "--html", page, code=1)
    assert "Stage 5: snapshots" in page.read_text("utf-8")
    steps = output.partition("steps.txt:")[2].partition("Then run")[0]
    assert advice in " ".join(hraft("study", "-", "--with", file, typed=steps).split())
