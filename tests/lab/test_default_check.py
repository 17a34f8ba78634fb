"""The whole default check passes right versions of Raft, and the narration has no false warning about them."""

from random import Random

import pytest

from hraft.lab import scenarios
from hraft.lab.moves import Level, Run
from hraft.lab.student_file import StudentFile
from tests.support import lab_snapshots
from tests.support.lab_students import SOLUTION, VARIANTS, hraft, replay, switched

pytestmark = pytest.mark.long

SOURCES = {"solution": SOLUTION, **{variant or "plain": switched(variant) for variant in VARIANTS}}
SOURCES |= {"snapshots": lab_snapshots.SOLUTION, "other snapshots": lab_snapshots.second_solution("no-op")}


@pytest.mark.parametrize("name", SOURCES)
def test_a_right_raft_passes_the_default_check(tmp_path, name):
    (tmp_path / "raft.py").write_text(SOURCES[name], "utf-8")
    output = hraft("lab", "check", tmp_path / "raft.py")
    assert "No bug was found" in output
    assert "Warning" not in output or "literal-commit-rule" in name


@pytest.mark.parametrize("name", SOURCES)
def test_the_runs_of_a_right_raft_replay_to_the_same_state_without_warnings(name):
    for number in range(60):
        scenario, size = scenarios.choose(number, Level.CRASHES)
        run = Run(StudentFile("raft.py", SOURCES[name]), size, Level.CRASHES, Random(number))
        scenario(run)
        runner, told = replay(SOURCES[name], ";".join(" ".join(step) for step in run.steps))
        assert "Warning" not in told or "literal-commit-rule" in name
        assert [server.state for server in runner.cluster.servers.values()] == list(map(run.state, run.names))
