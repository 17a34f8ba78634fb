"""Students' files for the tests of the lab, and its commands."""

from pathlib import Path

from click.testing import CliRunner

from hraft.cli.main import main
from hraft.lab.moves import Level
from hraft.lab.runner import LabRunner
from hraft.lab.student_file import StudentFile
from tests.support.paths import ROOT

SOLUTION = (ROOT / "hraft" / "lab" / "solution.py").read_text("utf-8")
STARTER = (ROOT / "hraft" / "lab" / "starter.py").read_text("utf-8")

#: Each mistake of lab_raft.py, with the first level on which it can do harm.
MISTAKES = {
    **dict.fromkeys(("votes-twice", "vote-cleared-by-leader", "stale-votes-count", "half-is-a-majority"), Level.ELECTIONS),
    **dict.fromkeys(("leader-stays-in-later-term", "timer-is-not-reset", "heartbeats-only-with-entries"), Level.ELECTIONS),
    **dict.fromkeys(("any-log", "longer-log-wins", "no-previous-term", "heartbeat-skips-check", "figure-8"), Level.COMMANDS),
    **dict.fromkeys(("stale-leader-accepted", "stale-replies-count", "match-is-own-length", "never-backs-up"), Level.COMMANDS),
    **dict.fromkeys(("match-kept-from-earlier-term", "commit-is-not-sent"), Level.COMMANDS),
    **dict.fromkeys(("command-replaces-uncommitted", "command-appended-twice"), Level.COMMANDS),
    **dict.fromkeys(("votes-counted-twice", "always-truncates", "commit-beyond-new-entries"), Level.NETWORK_FAULTS),
    **dict.fromkeys(("all-are-needed", "log-must-be-later-and-longer"), Level.NETWORK_FAULTS),
    **dict.fromkeys(("forgets-vote", "forgets-log", "leader-does-not-save", "candidate-does-not-save"), Level.CRASHES),
}
#: Each is right. The words of one variant are switches that are set together.
VARIANTS = (
    *("", "no-op", "one-entry", "fast-backtracking", "pipelining", "eager one-entry", "literal-commit-rule one-entry"),
    *("only-with-heartbeats one-entry", "no-op eager fast-backtracking"),
)


def switched(switches: str) -> str:
    """Return the source of lab_raft.py with these switches."""
    source = Path(__file__).with_name("lab_raft.py").read_text("utf-8")
    return source.replace("SWITCHES = set()", f"SWITCHES = {switches.split()!r}")


def solution_with(old: str, new: str) -> str:
    assert SOLUTION.count(old) == 1
    return SOLUTION.replace(old, new)


def replay(source: str, steps: str) -> tuple[LabRunner, str]:
    """Run steps with semicolons between them, up to a failure. Return the runner, and its whole description."""
    runner, told = LabRunner(StudentFile("raft.py", source)), []
    for step in steps.split(";"):
        if not runner.failure:
            told += runner.play(step)
    return runner, "\n".join(told)


def hraft(*words, typed=None, code=0) -> str:
    result = CliRunner().invoke(main, list(map(str, words)), input=typed, catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output
