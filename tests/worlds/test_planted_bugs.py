"""The table of mutations matches the source, and its command fails unless the simulator finds each bug.

`python -m tests.release.planted` runs the whole table before a release.
"""

import ast
from unittest.mock import patch

import pytest

from hraft.raft import log
from hraft.simulation.checks import safety
from tests.release.planted.__main__ import ALL_BUGS, main
from tests.release.planted.bugs import BUGS
from tests.release.planted.search import Outcome, is_failed_check, search

pytestmark = pytest.mark.integration

FOUND = Outcome(0, "a rule")
PASSED = Outcome(None, "")


def test_every_mutation_applies_and_is_valid_python() -> None:
    for bug in ALL_BUGS:
        ast.parse(bug.mutated_source())


def test_ids_are_unique() -> None:
    assert len(ALL_BUGS) == len({bug.rule for bug in ALL_BUGS})


@pytest.mark.parametrize("rule", ["L6a", "D14a", "R9"])
def test_the_simulator_finds_a_bug_in_the_core_the_storage_and_the_service(rule: str) -> None:
    [bug] = [bug for bug in BUGS if bug.rule == rule]
    outcome = search(bug, range(20))
    assert outcome.seed is not None, outcome.message


@pytest.mark.parametrize(
    ("second", "control", "status"),
    [(FOUND, PASSED, 0), (PASSED, PASSED, 1), (Outcome(None, "a crash"), PASSED, 1), (FOUND, FOUND, 1)],
    ids=["all found", "one missed", "one crashed", "failure without a mutation"],
)
def test_the_command_passes_only_if_each_mutation_causes_a_failure(second: Outcome, control: Outcome, status: int) -> None:
    with patch("tests.release.planted.__main__.search", side_effect=[FOUND, second, control]):
        assert status == main(["D5b", "D11b"])


@pytest.mark.parametrize(
    ("control", "mutated", "status"),
    [("", "test_a", 0), ("", "", 1), ("", RuntimeError("a crash"), 1), ("test_a", "test_a", 1)],
    ids=["found", "missed", "crashed", "failure without a mutation"],
)
def test_the_tests_that_a_bug_names_must_fail_only_with_the_bug(control, mutated, status):
    with (
        patch("tests.release.planted.__main__.search", return_value=PASSED),
        patch("tests.release.planted.__main__.first_failure", side_effect=[control, mutated]),
    ):
        assert status == main(["C23a"])


@pytest.mark.parametrize(
    ("rule", "detail", "counts"),
    [
        ("acknowledged entries are on disk", "node1", True),
        ("unhandled error in a Deferred", f'File "{log.__file__}", line 1\nAssertionError', True),
        ("unhandled error in a Deferred", f'File "{log.__file__}", line 1\nFile "{safety.__file__}", line 1\nKeyError', False),
        ("unhandled exception", f'File "{safety.__file__}", line 1\nKeyError', False),
        ("a node stopped without a disk failure", "node1: NameError: name 'state' is not defined", False),
    ],
    ids=["check", "exception in a node", "exception in a callback of the simulator", "crash", "outdated mutation"],
)
def test_a_broken_simulator_or_mutation_does_not_count(rule: str, detail: str, counts: bool) -> None:
    assert counts == is_failed_check(rule, detail)


def test_the_simulator_often_closes_the_connections_of_a_leader_with_a_lease() -> None:
    """If only a rare seed found this bug, any change of the random draws could hide the bug from the whole table."""
    [bug] = [bug for bug in BUGS if bug.rule == "R11"]
    for seeds in (range(20), range(20, 40), range(40, 60)):
        assert search(bug, seeds).message == "no leader can be elected while another one has a lease"
