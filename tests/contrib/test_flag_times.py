"""Every operator of a flag's rule with every kind of time. The expected values are computed with plain `datetime`."""

import operator
from datetime import UTC, datetime, timedelta, timezone
from importlib.util import find_spec
from itertools import product
from typing import NamedTuple

import pytest

from tests.support.requirements import require

pytestmark = pytest.mark.edge

require("openfeature", find_spec("openfeature"), 'pip install -e ".[openfeature]"')

from openfeature.evaluation_context import EvaluationContext  # noqa: E402
from openfeature.exception import OpenFeatureError  # noqa: E402

from hraft.contrib.flag_checks import mistakes_in  # noqa: E402
from hraft.contrib.flag_rules import Rule  # noqa: E402

NOW = datetime(2027, 3, 1, tzinfo=UTC)
DAY = timedelta(days=1)
#: All are at midnight, so that each kind can express them.
INSTANTS = [datetime(1985, 6, 1, tzinfo=UTC), NOW, NOW + DAY]
ERROR = "an error"

TEXTS = {
    "ISO text in UTC": lambda instant: f"{instant:%Y-%m-%dT%H:%M:%S}Z",
    "ISO text with an offset": lambda instant: instant.astimezone(timezone(timedelta(hours=-5))).isoformat(),
    "ISO text without a zone": lambda instant: f"{instant:%Y-%m-%d %H:%M:%S}",
    "a day as text": lambda instant: f"{instant:%Y-%m-%d}",
}
OBJECTS = {
    "a date": datetime.date,
    "a datetime": lambda instant: instant.astimezone(timezone(timedelta(hours=9))),
    "a datetime without a zone": lambda instant: instant.replace(tzinfo=None),
}
SECONDS = {
    "seconds": lambda instant: int(instant.timestamp()),
    "seconds as a float": datetime.timestamp,
    "seconds as text": lambda instant: str(int(instant.timestamp())),
}
MILLISECONDS = {
    "milliseconds": lambda instant: int(instant.timestamp()) * 1000,
    "milliseconds as a float": lambda instant: instant.timestamp() * 1000,
    "milliseconds as text": lambda instant: str(int(instant.timestamp()) * 1000),
}
COMPARISONS = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
    "==": operator.eq,
    "===": operator.eq,
    "!=": operator.ne,
    "!==": operator.ne,
}


class Operand(NamedTuple):
    kind: str
    instant: datetime | None = None
    value: object = None

    def term(self, name):
        return {"var": "$flagd.timestamp" if self == CLOCK else name}


CLOCK, MISSING = Operand("the clock", NOW), Operand("missing")


def operands(kinds):
    return [Operand(kind, instant, write(instant)) for kind, write in kinds.items() for instant in INSTANTS]


TIMES = [CLOCK, *operands(TEXTS | OBJECTS)]
NUMBERS = operands(SECONDS | MILLISECONDS)
PAIRS = [*product(TIMES, TIMES), *product(TIMES, NUMBERS), *product(NUMBERS, TIMES)]


def has_wrong_unit(one, other):
    wrong_kinds = MILLISECONDS if CLOCK in (one, other) else SECONDS
    return one.kind in wrong_kinds or other.kind in wrong_kinds


def in_unit(duration, *beside):
    """A number counts in seconds beside the clock, and in milliseconds beside any other time."""
    return duration // (timedelta(seconds=1) if CLOCK in beside else timedelta(milliseconds=1))


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    monkeypatch.setattr("hraft.contrib.flag_rules.time", NOW.timestamp)


def evaluate(rule, one, other=MISSING):
    """Return the result of a rule whose attributes are `one` and `other`, and its warnings."""
    warnings = []
    attributes = {name: each.value for name, each in (("one", one), ("other", other)) if each.value is not None}
    try:
        return Rule(rule, warnings.append).result("f", EvaluationContext("ann", attributes)), warnings
    except OpenFeatureError:
        assert warnings, "an error must be logged"
        return ERROR, warnings


def expectations(one, other):
    """Yield rules for two operands, with the results that they must have in the right unit."""
    first, second = one.term("one"), other.term("other")
    for name, compare in COMPARISONS.items():
        yield {name: [first, second]}, compare(one.instant, other.instant)
    yield {"in": [first, [second]]}, one.instant == other.instant
    yield {"<=": [first, second, "2027-03-01"]}, one.instant <= other.instant <= NOW
    for name, choose in (("min", min), ("max", max)):
        chosen = {name: [first, second]}
        for instant in (one.instant, other.instant):
            yield {"==": [chosen, instant.isoformat()]}, choose(one.instant, other.instant) == instant
    difference = {"-": [first, second]}
    for duration in (timedelta(0), DAY, 365 * DAY):
        for name in (">", "=="):
            yield {name: [difference, in_unit(duration, one, other)]}, COMPARISONS[name](one.instant - other.instant, duration)


def wrong_results():
    for one, other in PAIRS:
        for rule, expected in expectations(one, other):
            result, _ = evaluate(rule, one, other)
            if result != (ERROR if has_wrong_unit(one, other) else expected):
                yield rule, one, other, result


def test_every_operator_takes_every_pair_of_times_by_time_or_reports_the_wrong_unit():
    assert [] == list(wrong_results())[:10]


@pytest.mark.parametrize("duration", [timedelta(hours=1), DAY, 400 * DAY])
def test_a_duration_moves_a_time(duration):
    for time in TIMES:
        number = in_unit(duration, time)
        for rule, expected in (
            ({"+": [time.term("one"), number]}, time.instant + duration),
            ({"+": [number, time.term("one")]}, time.instant + duration),
            ({"-": [time.term("one"), number]}, time.instant - duration),
        ):
            assert evaluate({"==": [rule, expected.isoformat()]}, time) == (True, []), (rule, time)


@pytest.mark.parametrize(("name", "calculate"), [("*", operator.mul), ("/", operator.truediv), ("%", operator.mod)])
def test_a_product_or_a_quotient_is_a_plain_number(name, calculate):
    for time in TIMES:
        since_1970 = in_unit(time.instant - datetime(1970, 1, 1, tzinfo=UTC), time)
        assert evaluate({name: [time.term("one"), 7000]}, time) == (calculate(since_1970, 7000), []), time


def test_a_missing_time_is_neither_earlier_nor_later():
    missing = MISSING.term("other")
    for time, name in product(TIMES, ("<", "<=", ">", ">=")):
        term = time.term("one")
        calculations = [{"min": [missing, term]}, {"+": [term, missing]}, {"-": [term, missing]}, {"/": [missing, 1000]}]
        for unknown in (missing, *calculations):
            for rule in ({name: [unknown, term]}, {name: [term, unknown]}):
                result, warnings = evaluate(rule, time)
                assert result is False, (rule, time)
                assert "a missing date" in warnings[0]


def test_a_missing_time_equals_no_time_and_is_ignored_by_max():
    missing = MISSING.term("other")
    for time in TIMES:
        term = time.term("one")
        for name, expected in (("==", False), ("===", False), ("!=", True), ("!==", True)):
            assert evaluate({name: [term, missing]}, time)[0] is expected, time
        assert evaluate({"in": [missing, [term]]}, time)[0] is False, time
        assert evaluate({"==": [{"max": [missing, term]}, time.instant.isoformat()]}, time)[0] is True, time


def test_text_operators_take_iso_text_as_text():
    term = {"var": "one"}
    for time in operands(TEXTS):
        for rule, expected in (
            ({"cat": [term, "!"]}, time.value + "!"),
            ({"substr": [term, 0, 4]}, time.value[:4]),
            ({"starts_with": [term, "2027-03"]}, time.value.startswith("2027-03")),
            ({"ends_with": [term, "Z"]}, time.value.endswith("Z")),
            ({"in": ["-02-", term]}, "-02-" in time.value),
        ):
            assert evaluate(rule, time) == (expected, []), (rule, time)


@pytest.mark.parametrize("name", ["cat", "substr", "starts_with", "ends_with", "in"])
def test_text_operators_warn_about_a_date_or_a_datetime(name):
    for time in operands(OBJECTS):
        _, warnings = evaluate({name: [{"var": "one"}, 0 if name == "substr" else "2027"]}, time)
        assert warnings, time


@pytest.mark.parametrize(
    "rule",
    [
        {">": [{"+": [{"var": "one"}, 2_592_000_001]}, {"var": ["seen_ms", 0]}]},
        {"<": [0, {"-": [{"var": "one"}, 604_800_000]}]},
        {"<": [{"+": [{"var": "one"}, 86_400_000]}, 2028]},
        {"in": ["123456789", [{"var": "one"}, "123456789"]]},
    ],
)
def test_a_number_that_is_no_timestamp_is_no_error(rule):
    assert evaluate(rule, Operand("a day as text", NOW, "2027-03-01")) == (True, [])


def test_the_later_of_two_datetimes_keeps_its_text_for_a_split():
    one, other = (Operand("a datetime", each, each) for each in (NOW, NOW - DAY))
    text, _ = evaluate({"cat": [{"max": [{"var": "one"}, {"var": "other"}]}]}, one, other)
    assert text == str(int(NOW.timestamp()) * 1000)


@pytest.mark.parametrize(
    ("launch", "is_refused"),
    [
        (1_803_859_200_000, True),
        ("03/01/2027", True),
        ("2027-02-30", True),
        ("2027-13", True),
        (1_803_859_200, False),
        ("2027-03-01", False),
    ],
)
def test_a_launch_date_that_can_never_work_is_refused_at_the_import(launch, is_refused):
    rule = {"if": [{">=": [CLOCK.term(""), launch]}, "on", "off"]}
    mistakes = mistakes_in({"variants": {"on": True, "off": False}, "defaultVariant": "off", "targeting": rule})
    assert [mistake.is_refused for mistake in mistakes] == [True] * is_refused
