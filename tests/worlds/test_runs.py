"""Whole simulated worlds from seeds, and their command line.

This is a sample. `python -m tests.worlds --seeds 200 --jobs 2` runs the full set.
"""

import os
import re
import subprocess
import sys
from io import StringIO
from unittest import TestCase

import pytest

from hraft.simulation.machine.trace import Violation
from hraft.simulation.machine.world_config import ALL_KINDS, FAULT_KINDS, draw_shape
from tests.support.paths import ROOT
from tests.worlds import __main__
from tests.worlds.__main__ import WorldResult, run, shrink
from tests.worlds.selection import Selection

pytestmark = pytest.mark.long


# A few minutes of CPU time, which take longer on a busy machine.
@pytest.mark.timeout(1500)
class WorldTests(TestCase):
    def test_each_kind_of_fault_alone(self) -> None:
        """Each kind of fault works without the others."""
        for number, kind in enumerate(ALL_KINDS):
            selection = Selection(number, 10.0, 3, 1, (kind,))
            result = run(selection)
            self.assertEqual("", result.rule, f"{kind}: {result.detail}\n{selection.command()}")

    def test_shapes_have_all_kinds_of_faults(self) -> None:
        """Every kind of fault is in some worlds and not in others. Overrides do not change other fields."""
        shapes = [draw_shape(seed, kinds=ALL_KINDS) for seed in range(200)]
        for kind in ALL_KINDS:
            self.assertIn(sum(kind in shape.kinds for shape in shapes), range(20, 180), kind)
        self.assertTrue(all(set(shape.faults) <= set(FAULT_KINDS) for shape in shapes))
        self.assertEqual({1, 2, 3, 4, 5}, {shape.nodes_count for shape in shapes})
        given = draw_shape(5, nodes_count=4)
        self.assertEqual((4, draw_shape(5).timing, draw_shape(5).kinds), (given.nodes_count, given.timing, given.kinds))


class DeterminismTests(TestCase):
    @pytest.mark.scenario("X5")
    def test_seed_gives_the_same_trace_in_any_process(self) -> None:
        """A seed gives the same trace in other processes and with other string hashes."""
        for seed in (3, 14):
            hashes = {self.trace(seed, hash_seed) for hash_seed in ("1", "77")}
            hashes.add(run(Selection(seed, 20.0)).trace_hash)
            self.assertEqual(1, len(hashes))
        self.assertNotEqual(run(Selection(3, 20.0)).trace_hash, run(Selection(4, 20.0)).trace_hash)

    def trace(self, seed: int, hash_seed: str) -> str:
        words = [sys.executable, "-m", "tests.worlds", "--seed", str(seed), "--seconds", "20"]
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT), "PYTHONDONTWRITEBYTECODE": "1"}
        done = subprocess.run(words, capture_output=True, text=True, env=environment, cwd=ROOT, check=True)
        found = re.search(r"trace ([0-9a-f]{32})", done.stdout)
        assert found is not None, done.stdout
        return found[1]


def broken_where(selection: Selection) -> WorldResult:
    """Return a failure if the world has crashes and at least three nodes."""
    shape = selection.shape()
    fails = "crash" in shape.kinds and shape.nodes_count >= 3
    return WorldResult(
        selection, shape, rule="a rule" if fails else "", detail="detail", last_events="events", trace_hash="0" * 32
    )


class ShrinkTests(TestCase):
    def test_shrinking_keeps_what_the_failure_needs(self) -> None:
        """Shrinking keeps only the faults, nodes, clients and seconds that the failure needs."""
        failure = broken_where(Selection(1, 300.0, 5, 4, ALL_KINDS))
        seed = next(seed for seed in range(99) if "crash" in draw_shape(seed).kinds)
        failure = broken_where(Selection(seed, 300.0, 5, 4, ALL_KINDS))
        heard: list[WorldResult] = []
        smallest = shrink(failure, broken_where, report=heard.append)
        self.assertEqual((("crash",), 3, 1, 5.0), self.measures(smallest))
        self.assertEqual(smallest, heard[-1])
        self.assertEqual("", run(smallest.selection).rule)

    def measures(self, result: WorldResult) -> tuple[object, ...]:
        return result.shape.kinds, result.shape.nodes_count, result.shape.clients_count, result.selection.seconds

    def test_shrinking_ignores_other_failures(self) -> None:
        """A smaller world that breaks another rule is not accepted."""

        def other(selection: Selection) -> WorldResult:
            return WorldResult(selection, selection.shape(), rule="another rule")

        failure = broken_where(Selection(1, 10.0, 3, 1, ()))
        self.assertIs(failure, shrink(failure, other, worlds_count=40))


class CommandTests(TestCase):
    def command(self, *words: str) -> tuple[int, str]:
        out = StringIO()
        return __main__.main(words, out), out.getvalue()

    def test_result_of_one_seed_is_one_line(self) -> None:
        """The result is one line with the trace."""
        status, text = self.command("--seed", "4", "--seconds", "5", "--nodes", "3", "--faults", "crash,loss")
        self.assertEqual(0, status, text)
        self.assertRegex(text, r"^seed 4: passed; 3 nodes, .* trace [0-9a-f]{32}; faults: ")

    def test_summary_of_many_seeds_has_missed_marks(self) -> None:
        """The summary has the missed marks, which are an error for 200 worlds or more."""
        status, text = self.command("--seeds", "3", "--seconds", "5", "--jobs", "2")
        self.assertEqual(0, status, text)
        self.assertRegex(text, r"3 worlds, none failed, .* simulated hours, .* x real time, \d+ of \d+ marks")
        self.assertIn("missed coverage point: ", text)

    def test_twice_repeats_the_first_worlds(self) -> None:
        """With --twice, the first worlds are run twice and counted once."""
        status, text = self.command("--first", "7", "--seeds", "3", "--seconds", "5", "--jobs", "2", "--twice", "2")
        self.assertEqual(0, status, text)
        self.assertRegex(text, r"3 worlds, none failed, ")
        self.assertIn("2 worlds repeated with the same trace", text)

    def test_different_traces_of_one_seed_are_a_failure(self) -> None:
        """Two different traces of one seed are a failure."""
        selection = Selection(7)
        summary = __main__.Summary()
        for trace_hash in ("1" * 32, "2" * 32):
            failure = summary.add(WorldResult(selection, selection.shape(), trace_hash=trace_hash))
        assert failure is not None
        self.assertEqual(("two runs of a seed are equal", 1, 1), (failure.rule, summary.worlds_count, len(summary.failures)))

    def test_unknown_fault_is_rejected(self) -> None:
        """An unknown fault is rejected."""
        status, text = self.command("--faults", "crsh")
        self.assertEqual(64, status)
        self.assertIn("unknown fault: crsh", text)

    def test_printed_command_repeats_the_world(self) -> None:
        """The printed command repeats the same world, with all overrides."""
        selection = Selection(8, 12.5, 4, 2, ("crash", "loss"))
        words = selection.command().split()[3:]
        self.assertEqual(selection, __main__.selection_for(8, __main__.parser().parse_args(words)))
        result = WorldResult(selection, selection.shape(), rule="a rule", detail="detail", last_events="the last events")
        text = __main__.failure_text(result)
        self.assertIn("the last events", text)
        self.assertIn("python -m tests.worlds --seed 8 --seconds 12.5 --nodes 4 --clients 2 --faults crash,loss", text)

    def test_violation_has_rule_and_detail(self) -> None:
        """A violation has the rule and the detail in its message."""
        self.assertEqual("rule: detail", str(Violation("rule", "detail")))
