"""No input within the limits makes a turn of the reactor long, or costs more than its size."""

import pytest

from hraft import limits
from tests.support.requirements import needs_linux
from tests.support.stalls.judge import Row
from tests.support.stalls.table import ROWS, WITHOUT_ROW

pytestmark = [pytest.mark.integration, needs_linux]


@pytest.mark.parametrize("name", [name for name, row in ROWS.items() if row.is_quick])
def test_ten_times_the_input_takes_more_turns_and_no_longer_ones(name):
    assert [] == ROWS[name].faults(ROWS[name].size)


def test_each_limit_has_either_a_row_or_a_reason():
    numbers = {name for name, value in vars(limits).items() if isinstance(value, int | float)}
    covered = {name for row in ROWS.values() for name in row.limits}
    assert sorted({*numbers, *limits.StoreLimits.__struct_fields__}) == sorted([*covered, *WITHOUT_ROW])


def faults_of(source, turns_count=lambda size: 1):
    """Judge code that is no test, because the work of tests is free."""
    code = compile(source, "product.py", "exec")

    def act(node, size):
        with node.counting():
            for _ in range(turns_count(size)):
                node.reactor.callLater(0, exec, code, {"size": size})
                node.reactor.turn()

    return " ".join(Row(act, (), 1000, 1_000_000, counts_copies=True).faults(1000))


@pytest.mark.parametrize("source", ["for _ in range(size): pass", "[0 for _ in range(size)]", "bytes(size * 1000)"])
def test_the_judge_sees_loops_without_calls_and_copies(source):
    assert "the longest turn grows" in faults_of(source)


def test_the_judge_sees_quadratic_work():
    """The loop is long, so that it does not matter whether a tick of the node falls into the only turn of the small size."""
    assert "the work grows" in faults_of("for _ in range(10 * size): pass", lambda size: size // 100)


def test_the_judge_accepts_linear_work_in_short_turns():
    assert "" == faults_of("for _ in range(10): pass", lambda size: size // 10)
