"""Whether `hraft once --check` regards a job as punctual."""

from datetime import UTC, datetime, timedelta

import pytest

from hraft.cli.locking.job_verdict import Schedule, schedule_of, schedule_of_period, verdict_of

HOUR_SECONDS = 3600


def verdict(done_period, every, grace_seconds, now):
    return verdict_of(done_period, schedule_of(every, grace_seconds, now.replace(tzinfo=UTC).timestamp))[0]


def test_a_daily_job_agrees_with_a_check_of_the_age_of_its_period():
    """With a grace of 8 hours, the last period may have begun up to 32 hours ago, and up to a day from now."""
    start = datetime(2027, 3, 1)
    for minutes in range(-3 * 1440 + 1, 3 * 1440, 20):
        age = timedelta(minutes=minutes)
        expected = "late" if age > timedelta(hours=32) else "in_future" if age < timedelta(hours=-24) else "on_time"
        assert expected == verdict("2027-03-01T00:00:00Z", "1d", 8 * HOUR_SECONDS, start + age), age


@pytest.mark.parametrize(
    ("done_period", "every", "grace_seconds", "expected"),
    [
        ("2027-03-03T00:00:00Z", "1d", None, "on_time"),
        ("2027-03-02T00:00:00Z", "1d", None, "late"),
        ("2027-03-03T00:00:00Z", "1d", 8 * HOUR_SECONDS, "late"),
        ("2027-03-03T00:00:00Z", "1d", 8 * HOUR_SECONDS + 1, "on_time"),
        ("2027-03-04T07:00:00Z", "1h", 0, "late"),
        ("2027-03-01T00:00:00Z", "1d", 72 * HOUR_SECONDS, "on_time"),
        ("2027-02-22T00:00:00Z", "1w", None, "on_time"),
        ("2027-02-22T00:00:00Z", "1w", 72 * HOUR_SECONDS, "late"),
        ("2001-01-01T00:00:00Z", "1w", 10**30, "on_time"),
        ("2027-03-04T09:00:00Z", "1h", None, "on_time"),
        ("2027-03-04T10:00:00Z", "1h", None, "in_future"),
        ("2027-03-04", "1d", None, "different_format"),
        ("1" * 5000, "1d", None, "different_format"),
        (None, "1d", None, "never_succeeded"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_the_verdict_on_a_thursday_at_eight(done_period, every, grace_seconds, expected):
    assert expected == verdict(done_period, every, grace_seconds, datetime(2027, 3, 4, 8))


@pytest.mark.parametrize(
    ("done_period", "expected"),
    [("release-9", "late"), ("release-10", "on_time"), ("release-999", "on_time"), ("v10", "different_format")],
)
def test_named_periods_are_compared_by_their_numbers(done_period, expected):
    assert expected == verdict_of(done_period, Schedule("release-10"))[0]


@pytest.mark.parametrize(
    ("due_period", "done_period", "expected"),
    [
        ("2027-01-03", "2027-01-10", "on_time"),
        ("2026-12-01", "2028-01-04", "on_time"),
        ("2026-12-01", "2028-01-05", "in_future"),
        ("2030-01-01", "2031-01-02", "on_time"),
        ("2030-01-01", "2031-01-03", "in_future"),
        ("9999-12-30", "9999-12-31", "on_time"),
        ("2027-40-01", "2072-40-01", "on_time"),
        ("20270103", "20270103", "on_time"),
        ("release-1", "release-9999", "on_time"),
    ],
)
def test_only_a_date_more_than_366_days_after_today_and_the_due_date_is_in_the_future(due_period, done_period, expected):
    today = datetime(2027, 1, 3, tzinfo=UTC)
    assert expected == verdict_of(done_period, schedule_of_period(due_period, today.timestamp))[0]
