"""The provider for OpenFeature, with the real SDK and a real node. The test oracle is flagd's library without hraft."""

import json
import subprocess
import sys
from importlib.util import find_spec
from queue import Queue
from unittest.mock import Mock

import pytest

from hraft import AsyncioClient, BlockingMirror
from hraft.client.mirrors.settings.value_parser import _BOOLEANS
from tests.releases import FOLDER
from tests.support.client_examples import DOCS, example
from tests.support.processes import PATIENCE_SECONDS
from tests.support.real_node import client, node  # noqa: F401
from tests.support.requirements import needs_posix, require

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
        self.provider._mirror.sync()

    def check(self, name, default=False):
        details = self.sdk.get_boolean_details(name, default)
        return details.value, details.error_code

    def users(self, name):
        return {user for user in range(2000) if self.sdk.get_boolean_value(name, False, EvaluationContext(str(user)))}


@pytest.fixture
def flags(client):  # noqa: F811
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
    for word, value in {**_BOOLEANS, "0%": False, "100.00 %": True}.items():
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
    flags.put(checkout=(DOCS / "recipes.md").read_text("utf-8").partition("web/flags/checkout '")[2].partition("'")[0])
    program = example("recipes.md", "HraftProvider") + "print(has_checkout(7, 'a@example.com'), has_checkout(7, 'a@b.org'))"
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
    assert b"11\n" == subprocess.check_output([sys.executable, "-c", example("recipes.md", "HraftProvider") + FORK])
