"""A stored flag with a percentage selects the same users in every release. The expected digests are those of hraft 0.17."""

import json
from datetime import UTC, date, datetime, timedelta
from hashlib import sha256
from importlib.util import find_spec

import pytest

from tests.support.real_node import client, node  # noqa: F401
from tests.support.requirements import require

pytestmark = pytest.mark.edge

require("openfeature", find_spec("openfeature"), 'pip install -e ".[openfeature]"')

from openfeature.evaluation_context import EvaluationContext  # noqa: E402

from hraft.contrib.openfeature import HraftProvider  # noqa: E402

USERS_COUNT = 20_000
TODAY = datetime(2027, 3, 1, 12, tzinfo=UTC)
NOW = {"var": "$flagd.timestamp"}
THIRDS = [["on", 1], ["off", 2]]
RAMP_SECONDS = 100 * 86400
SINCE_LAUNCH = {"min": [RAMP_SECONDS, {"max": [0, {"-": [NOW, "2027-02-01T12:00:00Z"]}]}]}


def definition(rule):
    return json.dumps({"state": "ENABLED", "variants": {"on": True, "off": False}, "defaultVariant": "off", "targeting": rule})


#: Each flag with its value, the number of users that it selects, and the digest of their ids.
FLAGS = {
    "plain": ("10%", 2024, "e5895dbfc607b2e6"),
    "decimals": ("0.57%", 112, "72f79d95acbfd235"),
    "by-email": (
        definition({"fractional": [{"cat": [{"var": "$flagd.flagKey"}, {"var": "email"}]}, *THIRDS]}),
        6604,
        "e36d54886cfe3561",
    ),
    "by-signup": (
        definition({"fractional": [{"cat": [{"var": "signup"}, {"var": "created"}]}, *THIRDS]}),
        6705,
        "367394170a594184",
    ),
    "new-users": (
        definition({"if": [{">": [{"var": "signup"}, "2026-01-01"]}, {"fractional": THIRDS}, "off"]}),
        1847,
        "75ba7abb20ebee9b",
    ),
    "ramp": (
        definition({"fractional": [["on", SINCE_LAUNCH], ["off", {"-": [RAMP_SECONDS, SINCE_LAUNCH]}]]}),
        5553,
        "ce24104ff94ea4ca",
    ),
}


def user(number):
    signup = date(2024, 1, 1) + timedelta(days=number % 1000)
    created = datetime(2024, 1, 1, tzinfo=UTC) + timedelta(hours=number)
    attributes = {"email": f"user{number}@example.com", "signup": signup.isoformat(), "created": created.isoformat()}
    return EvaluationContext(f"user-{number}", attributes)


@pytest.mark.parametrize("name", FLAGS)
def test_a_percentage_keeps_its_users(client, monkeypatch, name):  # noqa: F811
    value, count, digest = FLAGS[name]
    monkeypatch.setattr("hraft.contrib.flag_rules.time", TODAY.timestamp)
    client.put(f"web/flags/{name}", value)
    provider = HraftProvider(client, "web/flags/")
    try:
        provider.sync()
        selected = [number for number in range(USERS_COUNT) if provider.resolve_boolean_details(name, False, user(number)).value]
    finally:
        provider.shutdown()
    assert (count, digest) == (len(selected), sha256(json.dumps(selected).encode()).hexdigest()[:16])
