"""The search finds each classic mistake with its default seed, in the stage that needs it, and passes right variants."""

import pytest

from hraft.lab.moves import Level
from hraft.lab.stages import DEFAULT_RUNS_COUNT, search
from hraft.lab.student_file import StudentFile
from tests.support.lab_students import MISTAKES, SOLUTION, VARIANTS, replay, switched

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_mistake_has_a_short_counterexample(mistake):
    result = search(StudentFile("raft.py", switched(mistake)), MISTAKES[mistake], DEFAULT_RUNS_COUNT, seed=0)
    assert len(result.steps) <= 20
    steps = ";".join(" ".join(step) for step in result.steps)
    assert replay(switched(mistake), steps)[1].count("\nHarm: ") == 1


@pytest.mark.parametrize("variant", [*VARIANTS, "solution"])
def test_a_right_variant_passes(variant):
    file = StudentFile("raft.py", SOLUTION if variant == "solution" else switched(variant))
    assert search(file, Level.CRASHES, 120, seed=0).failure is None
