"""The table of planted bugs matches the code, and simulations find some examples."""

from __future__ import annotations

import ast
import tempfile
from collections import Counter
from pathlib import Path
from unittest import TestCase

import pytest

from tests.release.planted.__main__ import is_missed, parser
from tests.release.planted.finders import found_by_simulator
from tests.release.planted.findings import PAGE, Finding, read, write
from tests.release.planted.planted_bug import plant, planted
from tests.release.planted.table import BUGS, BY_RULE


class TableTests(TestCase):
    """`python -m tests.release.planted` checks all bugs, which takes long; these checks run every time."""

    def test_every_bug_can_be_planted(self) -> None:
        """The replaced text occurs exactly once in the code, and the result is valid Python."""
        self.assertEqual({}, {rule: count for rule, count in Counter(bug.rule for bug in BUGS).items() if count > 1})
        for bug in BUGS:
            with self.subTest(rule=bug.rule):
                for text in planted(bug).values():
                    ast.parse(text)

    def test_findings_have_every_bug(self) -> None:
        """Rows were added or removed without the page: update it with `python -m tests.release.planted --write RULE`."""
        self.assertEqual([bug.rule for bug in BUGS], list(read(PAGE.read_text("utf-8"))))

    def test_findings_are_read_as_they_are_written(self) -> None:
        """A run of a few rows must not change the others."""
        findings = {"E1a": Finding("test_it", "7", "one vote a term"), "L4": Finding("", "> 300", "")}
        text = write("head\n\n## Findings\n", findings)
        found = read(text)
        self.assertEqual(findings, {rule: found[rule] for rule in findings})
        self.assertEqual(text, write(text, {}))
        self.assertEqual(Finding("test_it", "3", "x"), findings["E1a"].updated(Finding("", "3", "x")))


def test_a_world_does_not_make_up_for_a_test_that_has_stopped_finding_its_bug():
    options, by_world, by_test = parser().parse_args(["--tests-first"]), Finding("", "3", "a rule"), Finding("test_it")
    assert is_missed(BUGS[0], by_world, by_test, options)
    assert not is_missed(BUGS[0], by_world, by_world, options)
    assert not is_missed(BUGS[0], by_test, by_test, options)


@pytest.mark.parametrize("rule", ["L6a", "D14a", "R7"])
def test_simulator_finds_bugs(rule: str) -> None:
    """The core, the disk and the service are part of each world, so a bug in any of them is detected."""
    with tempfile.TemporaryDirectory() as folder:
        plant(BY_RULE[rule], Path(folder))
        found = found_by_simulator(Path(folder), seeds_count=40, seconds=20.0, limit_seconds=45.0)
        assert found.rule not in ("", "unhandled exception"), found
