"""The provider for OpenFeature, with the real SDK and a real node. The test oracle is flagd's library without hraft."""

import json
import subprocess
import sys
from importlib.util import find_spec
from queue import Queue
from unittest.mock import Mock
from uuid import UUID

import pytest

from hraft import AsyncioClient, BlockingMirror
from hraft.client.mirrors.settings.shapes import BOOLEANS
from tests.releases import FOLDER
from tests.support.client_examples import DOCS, example
from tests.support.processes import PATIENCE_SECONDS
from tests.support.real_node import client, node  # noqa: F401
from tests.support.requirements import needs_posix, require

pytestmark = pytest.mark.edge

require("openfeature", find_spec("openfeature"), 'pip install -e ".[openfeature]"')

from openfeature import api  # noqa: E402
from openfeature.contrib.tools.flagd.core import FlagdCore  # noqa: E402
from openfeature.evaluation_context import EvaluationContext  # noqa: E402
from openfeature.event import ProviderEvent  # noqa: E402
from openfeature.exception import ErrorCode, OpenFeatureError  # noqa: E402

from hraft.contrib import openfeature as adapter  # noqa: E402

PREFIX = "web/flags/"


class Flags:
    def __init__(self, store):
        store.delete_prefix(PREFIX)
        self.store, self.provider = store, adapter.HraftProvider(store, PREFIX)
        api.set_provider_and_wait(self.provider)
        self.sdk = api.get_client()

    def put(self, **values):
        for name, value in values.items():
            self.store.put(PREFIX + name, value)
        self.provider.sync()

    def check(self, name, default=False):
        details = self.sdk.get_boolean_details(name, default)
        return details.value, details.error_code

    def users(self, name):
        return {user for user in range(2000) if self.sdk.get_boolean_value(name, False, EvaluationContext(str(user)))}


@pytest.fixture
def flags(client, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.chdir(tmp_path)  # The recipe writes a cache file.
    yield Flags(client)
    api.clear_providers()


def outcome(resolve, *arguments):
    try:
        return resolve(*arguments)
    except OpenFeatureError as error:
        return error.error_code


@pytest.mark.parametrize("variants", [(True, False), ("x", ""), (1, 0), (0.5, 2), ({"a": 1}, [])])
@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"state": "DISABLED"},
        {"defaultVariant": None},
        {"defaultVariant": "missing"},
        {"metadata": {"owner": "web"}, "targeting": {"if": [{"var": "staff"}, "b"]}},
        {"targeting": {"fractional": [["a", 1], ["b", 1]]}},
        {"targeting": {"no-such-operator": []}},
    ],
)
def test_a_json_flag_gives_the_results_of_the_library(flags, variants, fields):
    text = json.dumps({"state": "ENABLED", "variants": dict(zip("ab", variants, strict=True)), "defaultVariant": "a", **fields})
    flags.put(f=text)
    (core := FlagdCore()).set_flags({"flags": {"f": json.loads(text)}})
    for user in range(8):
        arguments = ("f", user, EvaluationContext(str(user), {"staff": user % 2}) if user else None)
        for kind in ("boolean", "string", "integer", "float", "object"):
            expected = outcome(getattr(core, f"resolve_{kind}_value"), *arguments)
            assert expected == outcome(getattr(flags.provider, f"resolve_{kind}_details"), *arguments)


def test_stored_flags_select_the_same_users_as_in_an_earlier_release(flags):
    for value, expected in json.loads((FOLDER / "0.9.0" / "flags.json").read_bytes()).items():
        flags.put(checkout=value)
        for default in (False, True):
            results = [flags.sdk.get_boolean_value("checkout", default, EvaluationContext(str(user))) for user in range(64)]
            assert expected == "".join(str(int(result)) for result in results), value


def test_a_switch_has_the_spellings_of_typed_settings_and_needs_no_user(flags):
    for word, value in {**BOOLEANS, "0%": False, "100.00 %": True}.items():
        flags.put(f=f"\ufeff {word.title()}\r\n")
        assert (value, None) == flags.check("f", not value)


def test_a_larger_percentage_adds_users_and_another_flag_has_other_users(flags):
    earlier = set()
    for percent in (0.57, 10, 50):
        flags.put(f=f"{percent}%", other="50%")
        assert earlier < (earlier := flags.users("f"))
        assert percent == pytest.approx(len(earlier) / 20, abs=3)
    assert 25 == pytest.approx(len(earlier & flags.users("other")) / 20, abs=3)
    assert (True, ErrorCode.TARGETING_KEY_MISSING) == flags.check("f", True)
    # The SDK takes the integer 0 for a missing targeting key.
    assert earlier - {0} == {user for user in range(1, 2000) if flags.sdk.get_boolean_value("f", False, EvaluationContext(user))}


@pytest.mark.parametrize("value", ["", "of", "10", "101%", "-1%", "0.001%", "1,5%", "nan%", "[]", "{", "{}", b"\xff"])
def test_a_broken_flag_warns_once_and_affects_no_other_flag(flags, caplog, value):
    flags.put(broken=value, kill="on")
    assert [(False, ErrorCode.PARSE_ERROR), (True, ErrorCode.PARSE_ERROR)] == [flags.check("broken"), flags.check("broken", True)]
    assert [(True, None), (False, ErrorCode.FLAG_NOT_FOUND)] == [flags.check("kill"), flags.check("missing")]
    [warning] = caplog.messages
    assert "web/flags/broken" in warning


def definition(**fields):
    return json.dumps({"state": "ENABLED", "variants": {"on": True, "off": False}, "defaultVariant": "off", **fields})


EMAIL, KEY = {"var": "email"}, {"var": "targetingKey"}
ANN = EvaluationContext("secret-id", {"email": "secret@example.org"})
HALVES = {"fractional": [["on", 1], ["off", 1]]}


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"defaultVariant": "Off"}, "'Off' is none of its variants"),
        ({"defaultVariant": False}, "'false' is none of its variants"),
        ({"defaultVariant": 0}, "not a string"),
        ({"defaultVariant": "Off", "targeting": HALVES}, "'Off' is none of its variants"),
        ({"variants": {"off": "false"}}, "wrong type"),
        ({"variants": {"on": "ture", "off": False}}, "different types"),
        ({"variants": {"off": False, "defaultVariant": "off"}}, "inside its variants"),
        ({"targeting": {"if": [{"ends_with": ["email", "org"]}, "on"]}}, "two constants"),
        ({"targeting": {"if": [[EMAIL], "on"]}}, "is a list"),
        ({"targeting": {"if": [{"endswith": [EMAIL, "org"]}, "on"]}}, "unknown operator 'endswith'"),
        ({"targeting": {"if": [{"sem_ver": ["1", "==", "1"]}, "on"]}}, "unknown operator '=='"),
        ({"targeting": {"if": [{"$ref": "staff"}, "on"]}}, "$ref"),
        ({"targeting": {"if": [EMAIL, "onn"]}}, "can return 'onn'"),
        ({"targeting": {"if": [{"in": [EMAIL, "a", "b"]}, "on"]}}, "needs 2 arguments"),
        ({"targeting": {"if": [{"ends_with": [EMAIL, ["org"]]}, "on"]}}, "only strings"),
        ({"targeting": {"if": [{"==": [1, 2], "!": 1}, "on"]}}, "several names"),
        ({"targeting": {"ends_with": [EMAIL, "org"]}}, "none of its variants"),
        ({"targeting": EMAIL}, "none of its variants"),
        ({"targeting": [HALVES]}, "not an object"),
        ({"targeting": {"/": [1, 0]}}, "ZeroDivisionError"),
        ({"targeting": {"fractional": [["on", 12.5], ["off", 87.5]]}}, "weight 12.5"),
        ({"targeting": {"fractional": [EMAIL, ["on", "50"], ["off", 50]]}}, "weight '50'"),
        ({"targeting": {"fractional": ["on", 50, "off", 50]}}, "needs pairs"),
        ({"targeting": {"if": [{"in": [KEY, ["6", 7]]}, "on"]}}, "ids in quotes"),
        ({"targeting": {"if": [{"!==": [7, {"var": ["targetingKey"]}]}, "on"]}}, "ids in quotes"),
        ({"targeting": {"if": [{"sem_ver": ["1.9.0", ">=", 1.10]}, "on"]}}, "version in quotes"),
    ],
)
def test_each_version_of_a_wrong_flag_warns_once_without_the_context_unless_it_is_disabled(flags, caplog, fields, reason):
    for more in ({}, {"description": "changed"}, {"state": "DISABLED"}):
        flags.put(f=definition(**fields, **more))
        for _ in range(3):
            flags.sdk.get_boolean_value("f", True, ANN)
    first, second = (record.getMessage() for record in caplog.records if record.name == "hraft")
    assert first == second
    assert "'web/flags/f'" in first
    assert reason in first
    assert "secret" not in first


@pytest.mark.parametrize(
    "fields",
    [
        {"defaultVariant": None},
        {"defaultVariant": ""},
        {"defaultVariant": False, "variants": {"false": False}},
        {"targeting": {}},
        {"targeting": {"if": [{"in": [{"var": "seats"}, [7]]}, "on"]}},
        {"targeting": {"if": [{"in": [KEY, [7, "7"]]}, "on"]}},
        {"targeting": {"if": [{"==": [KEY, 7]}, "on"]}},
        {"targeting": {"if": [{"in": [{"+": [KEY]}, [7]]}, "on"]}},
        {"targeting": {"if": [{"sem_ver": ["1.10", ">=", 2]}, "on"]}},
        {"targeting": {"if": [{"in": [KEY, []]}, "on", None]}},
        {"targeting": {"if": [{"some": [[0.5], {">": [{"var": ""}, {"/": [4, 2]}]}]}, "on"]}},
        {"targeting": {"fractional": [["on", {"if": [True, 1, 2]}], ["off"]]}},
    ],
)
def test_a_right_flag_logs_nothing(flags, caplog, fields):
    flags.put(f=definition(**fields))
    assert flags.sdk.get_boolean_details("f", True, ANN).error_code is None
    assert [] == caplog.messages


def test_an_anonymous_user_who_reaches_no_percentage_gets_no_warning(flags, caplog):
    flags.put(f=definition(targeting={"if": [EMAIL, HALVES]}))
    assert ((False, None), []) == (flags.check("f"), caplog.messages)


@pytest.mark.parametrize(
    "value", ["50%", definition(targeting=HALVES), definition(targeting={"fractional": [{"cat": ["f", KEY]}, ["on"]]})]
)
def test_a_percentage_without_a_user_warns_once(flags, caplog, value):
    flags.put(f=value)
    assert flags.check("f") == flags.check("f")
    assert 1 == caplog.text.count("pass a user as a string")


def test_a_uuid_is_the_same_user_as_its_string_and_keeps_its_attributes(flags, caplog):
    flags.put(f=definition(targeting={"if": [EMAIL, HALVES]}))
    for user in (UUID(int=number) for number in range(20)):
        expected, actual = (
            flags.sdk.get_boolean_details("f", False, EvaluationContext(key, ANN.attributes)) for key in (str(user), user)
        )
        assert expected == actual
    assert [] == caplog.messages


@pytest.mark.parametrize(
    ("rule", "result", "warnings_count"),
    [
        ({"if": [{"in": [KEY, [7]]}, "on"]}, True, 1),
        ({"if": [{"in": [KEY, ["7"]]}, "on"]}, False, 1),
        (HALVES, False, 1),
        ({"fractional": [EMAIL, ["on"]]}, True, 0),
    ],
)
def test_an_integer_user_is_kept_and_warns_if_the_rule_uses_it(flags, caplog, rule, result, warnings_count):
    flags.put(f=definition(targeting=rule))
    for _ in range(2):
        assert result is flags.sdk.get_boolean_value("f", False, EvaluationContext(7, ANN.attributes))
    assert warnings_count == caplog.text.count("pass a user as a string")
    assert warnings_count == caplog.text.count("ids in the rule then need quotes")


@pytest.mark.parametrize(
    ("value", "results"),
    [
        ("Blue sky\r\n", {"string": "Blue sky"}),
        ("-5", {"string": "-5", "integer": -5, "float": -5.0}),
        ("1.10", {"string": "1.10", "float": 1.1}),
        ("nan", {"string": "nan"}),
        ("1e999", {"string": "1e999"}),
        ("0", {"string": "0", "boolean": False, "integer": 0, "float": 0.0}),
        ("1", {"string": "1", "boolean": True, "integer": 1, "float": 1.0}),
        ("off", {"string": "off", "boolean": False}),
        ("NO\n", {"string": "NO", "boolean": False}),
        ('"a" or "b"', {"string": '"a" or "b"'}),
        ("100%", {"boolean": True}),
        (" ", {}),
        ("{blue}", {}),
    ],
)
def test_a_short_value_has_the_requested_type_or_warns(flags, caplog, value, results):
    for kind, default in {"boolean": False, "string": "", "integer": 9, "float": 9.0, "object": {}}.items():
        caplog.clear()
        flags.put(**{kind: value})
        details = getattr(flags.sdk, f"get_{kind}_details")(kind, default)
        assert (kind not in results) == len(caplog.messages), kind
        if kind in results:
            assert (repr(results[kind]), None) == (repr(details.value), details.error_code)


def test_a_json_string_keeps_its_quotes_and_warns_once(flags, caplog):
    flags.put(f=json.dumps("blue"))
    assert ['"blue"'] * 2 == [flags.sdk.get_string_value("f", "") for _ in range(2)]
    [warning] = caplog.messages
    assert "quotes are part" in warning


def test_each_deletion_of_an_evaluated_flag_warns_at_the_next_check(flags, caplog):
    flags.check("f")
    for _ in range(2):
        caplog.clear()
        flags.put(f="off", unused="off")
        flags.check("f")
        flags.store.delete_prefix(PREFIX)
        flags.provider.sync()
        assert [] == caplog.messages
        for name in ("f", "f", "unused"):
            assert (True, ErrorCode.FLAG_NOT_FOUND) == flags.check(name, True)
        [warning] = caplog.messages
        assert "'web/flags/f' was deleted" in warning


def test_a_limited_number_of_missing_flags_is_logged_once(flags, caplog):
    caplog.set_level("INFO", "hraft")
    for number in range(2200):
        flags.check(f"missing-{number // 2}")
    assert ["INFO"] * 1000 == [record.levelname for record in caplog.records]
    assert 1000 == len(set(caplog.messages))


def test_a_flag_that_was_imported_as_settings_names_the_option(flags, caplog):
    flags.put(**{"f/state": "ENABLED"})
    flags.check("f")
    assert "--flags" in caplog.text


def test_the_test_of_the_recipe(tmp_path):
    (tmp_path / "test_flag.py").write_text(example("use/flags.md", "HraftProvider") + example("use/flags.md", "provider.sync"))
    subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:twisted", "-o", "hraft_isolate=true"], cwd=tmp_path, check=True
    )


def test_a_check_does_not_depend_on_the_thread_in_which_the_sdk_initializes(flags, monkeypatch):
    """A forked child lacks that thread."""
    flags.put(f="on")
    monkeypatch.setattr("openfeature.provider._registry.threading", Mock())
    api.set_provider(adapter.HraftProvider(flags.store, PREFIX))
    assert (True, None) == flags.check("f")


def test_a_provider_that_is_set_again_follows_changes(flags):
    flags.put(f="off")
    api.clear_providers()
    flags.store.put(f"{PREFIX}f", "on")
    api.set_provider(flags.provider)
    assert (True, None) == flags.check("f")


def test_a_change_emits_an_event(flags):
    flags.put()
    flags.sdk.add_handler(ProviderEvent.PROVIDER_CONFIGURATION_CHANGED, (events := Queue()).put)
    flags.put(f="on")
    assert ["f"] == events.get(timeout=PATIENCE_SECONDS).flags_changed


def test_stale_flags_keep_their_values_and_change_the_status(flags, caplog, monkeypatch):
    flags.put(f="on")
    for now, age_seconds, status in ((0, 0, "READY"), (45, 45, "READY"), (46, 46, "STALE"), (47, 0, "READY")):
        monkeypatch.setattr(adapter, "monotonic", Mock(return_value=now))
        monkeypatch.setattr(BlockingMirror, "age_seconds", age_seconds)
        assert ((True, None), status) == (flags.check("f"), flags.sdk.get_provider_status().value)
    assert 1 == caplog.text.count("or their client is closed")


def test_slips_in_the_arguments_name_the_correct_form(flags, caplog):
    with pytest.raises(TypeError, match="needs a BlockingClient"):
        adapter.HraftProvider(AsyncioClient("localhost:1"), PREFIX)
    flags.put(f="on")
    api.set_provider(adapter.HraftProvider(flags.store, "web/flags"))
    flags.check("f")
    assert "pass the prefix 'web/flags/'" in caplog.text


def test_the_recipe(flags, node, monkeypatch):  # noqa: F811
    monkeypatch.setenv("HRAFT_ENDPOINTS", node.url)
    flags.put(checkout=(DOCS / "use/flags.md").read_text("utf-8").partition("web/flags/checkout '")[2].partition("'")[0])
    program = example("use/flags.md", "HraftProvider") + "print(has_checkout(7, 'a@example.com'), has_checkout(7, 'a@b.org'))"
    assert "True False\n" == subprocess.check_output([sys.executable, "-c", program], stderr=subprocess.STDOUT, text=True)


FORK = """
import os, signal, threading
has_checkout(7, "")
thread = threading.Thread(target=api.get_client().provider._flags["checkout"].core._lock.acquire)
thread.start(), thread.join()
if os.fork() == 0:
    signal.alarm(60)
    os._exit(has_checkout(7, "") + 10)
print(os.waitstatus_to_exitcode(os.wait()[1]))
"""


@needs_posix
def test_a_child_can_check_a_flag_that_another_thread_was_checking_at_the_fork(flags, node, monkeypatch):  # noqa: F811
    monkeypatch.setenv("HRAFT_ENDPOINTS", node.url)
    flags.put(checkout="99.99%")
    assert b"11\n" == subprocess.check_output([sys.executable, "-c", example("use/flags.md", "HraftProvider") + FORK])
