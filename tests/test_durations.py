"""Durations as people type them."""

import pytest

from hraft.durations import parse_seconds


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("30", 30),
        (" 0.5\n", 0.5),
        ("250ms", 0.25),
        ("1h 30m", 5400),
        ("1w1d", 691_200),
        ("P1DT1S", 86_401),
        ("0:05", 300),
        ("-5m", -300),
    ],
)
def test_a_duration_is_read(text, seconds):
    assert seconds == parse_seconds(text)


@pytest.mark.parametrize(
    "text", ["", "m", "5M", "30m1h", "P1M", "P1Y", "PT", "P", "nan", "5 minutes", "1:75", "9" * 10_000 + "x"], ids=range(12)
)
def test_anything_else_is_refused_with_examples(text):
    with pytest.raises(ValueError, match="such as 30, 90s"):
        parse_seconds(text)
