"""`hraft import --flags`. The test oracle is flagd's library on the whole file."""

import json
import shlex
import sys
from importlib.util import find_spec

import pytest

from tests.cli.cli_doubles import run
from tests.cli.store.import_doubles import Node
from tests.support.requirements import require

pytestmark = pytest.mark.edge

require("openfeature", find_spec("openfeature"), 'pip install -e ".[openfeature]"')

from openfeature.contrib.tools.flagd.core import FlagdCore  # noqa: E402
from openfeature.evaluation_context import EvaluationContext  # noqa: E402

from hraft.contrib.openfeature import _Flag  # noqa: E402

FLAGS = ("--prefix", "web/flags/", "--flags")
SWITCH = {"state": "ENABLED", "variants": {"on": True, "off": False}, "defaultVariant": "off"}
DOCUMENT = {
    "metadata": {"team": "web"},
    "$evaluators": {"staff": {"ends_with": [{"var": "email"}, "@example.com"]}},
    "flags": {
        "beta": {**SWITCH, "targeting": {"if": [{"$ref": "staff"}, "on"]}},
        "rate": {"state": "ENABLED", "variants": {"low": 0.5, "high": 2}, "defaultVariant": "low"},
    },
}
FILES = {
    "json": json.dumps(DOCUMENT, indent="\t"),
    "yaml": """
metadata: {team: web}
$evaluators:
    staff: {ends_with: [{var: email}, "@example.com"]}
flags:
    beta:
        description: New cart
        state: ENABLED
        variants: {on: true, off: false}
        defaultVariant: off
        targeting: {if: [{$ref: staff}, on]}
    rate: {state: ENABLED, variants: {low: 0.5, high: 2}, defaultVariant: low}
""",
    "toml": """
metadata.team = "web"
"$evaluators".staff.ends_with = [{var = "email"}, "@example.com"]
flags.rate = {state = "ENABLED", variants = {low = 0.5, high = 2}, defaultVariant = "low"}
[flags.beta]
state = "ENABLED"
variants = {on = true, off = false}
defaultVariant = "off"
targeting.if = [{"$ref" = "staff"}, "on"]
""",
}


@pytest.fixture
def node():
    node = Node()
    node.change("DELETE", "/v1/kv?prefix=web/")
    return node


@pytest.mark.parametrize("kind", FILES)
@pytest.mark.parametrize(("encoding", "line_end"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")])
def test_the_stored_flags_give_the_results_of_the_file(node, kind, encoding, line_end):
    result, _ = run(node, "import", "-", "--format", kind, *FLAGS, stdin=FILES[kind].replace("\n", line_end).encode(encoding))
    assert "warning" not in result.stderr
    stored = node.values("web/")
    assert {"web/flags/beta", "web/flags/rate"} == set(stored)
    (whole := FlagdCore()).set_flags(FILES["json"])
    for name, resolve in (("beta", FlagdCore.resolve_boolean_value), ("rate", FlagdCore.resolve_float_value)):
        for email in ("ann@example.com", "bob@example.org"):
            context = EvaluationContext("7", {"email": email})
            flag = _Flag("web/flags/", name, stored[f"web/flags/{name}"].encode())
            assert resolve(whole, name, None, context) == flag.resolve(resolve, None, context)


def test_a_plain_table_has_short_values_and_definitions_and_its_strings_are_listed(node):
    result, _ = node.imports({"a": False, "b": "10%", "c": 5, "payments": "of", "flags": SWITCH}, *FLAGS)
    stored = node.values("web/")
    assert SWITCH == json.loads(stored.pop("web/flags/flags"))
    assert ["false", "10%", "5", "of"] == list(stored.values())
    assert "plain strings, and not switches: 'payments'\n" in result.stderr


@pytest.mark.parametrize("kind", ["json", "csv"])
def test_importing_an_export_changes_nothing(node, kind):
    node.set({"web/flags/a": json.dumps(SWITCH, indent=1), "web/flags/flags": "On\n", "web/flags/x/y": "1.10"})
    _, exported = run(node, "export", "--prefix", "web/flags/", "--format", kind)
    _, printed = run(node, "import", "-", "--format", kind, *FLAGS, "--prune", stdin=exported.encode())
    assert "0 keys changed, 3 unchanged, 0 deleted\n" == printed


@pytest.mark.parametrize("name", ["$schema", "$evaluators"])
def test_a_flag_with_the_name_of_a_field_of_the_format_gets_a_warning(node, name):
    result, _ = node.imports({"flags": {name: "on"}}, *FLAGS)
    assert {f"web/flags/{name}": "on"} == node.values("web/")
    assert f"'{name}' is a field of flagd's format" in result.stderr


def test_each_wrong_flag_is_named_and_nothing_is_written(node):
    wrong = {
        "defaultVariant": {**SWITCH, "defaultVariant": "Off"},
        "unknown operator": {**SWITCH, "state": "DISABLED", "targeting": {"iff": []}},
        "weight": {**SWITCH, "targeting": {"fractional": [["on", 0.5], ["off", 0.5]]}},
        "targetting": {**SWITCH, "targetting": {}},
        "missing": {**SWITCH, "targeting": {"$ref": "other"}},
        "circular": {**SWITCH, "targeting": {"$ref": "a"}},
        "limit for a value": {**SWITCH, "targeting": {"$ref": "60"}},
        "no value": None,
        "list": [1],
        "empty": "",
        "JSON": "{",
    }
    doubling = {str(number + 1): {"or": [{"$ref": str(number)}] * 2} for number in range(60)}
    evaluators = {"a": {"$ref": "b"}, "b": {"!": {"$ref": "a"}}, "0": True, **doubling}
    result, _ = node.imports({"$evaluators": evaluators, "flags": {"right": "on", **wrong}}, *FLAGS)
    assert (2, {}) == (result.exit_code, node.values("web/"))
    for name in wrong:
        assert name in result.stderr.partition(f"  '{name}': ")[2].partition("\n")[0]


def test_the_references_of_all_flags_have_a_limit(node):
    flags = {str(number): {**SWITCH, "targeting": {"$ref": "large"}} for number in range(100)}
    result, _ = node.imports({"$evaluators": {"large": {"var": "x" * 1_000_000}}, "flags": flags}, *FLAGS)
    assert "bytes in total" in result.stderr


@pytest.mark.parametrize("options", [(), ("--dry-run",), ("--prune",)])
@pytest.mark.parametrize(("old", "new"), [("on", "of"), ("0", "of"), ("50%", 60), ("0%", "1,5%"), (json.dumps(SWITCH), "of")])
def test_a_typing_error_does_not_replace_a_switch(node, old, new, options):
    node.set({"web/flags/a": old})
    result, _ = node.imports({"a": new, "b": "on"}, *FLAGS, *options)
    assert (2, {"web/flags/a": old}) == (result.exit_code, node.values("web/"))
    assert "`hraft put`" in result.stderr


@pytest.mark.parametrize(("old", "new"), [("1", "5"), ("on", "0"), ("red", "blue"), ("of", "off")])
def test_other_short_values_are_replaced(node, old, new):
    node.set({"web/flags/a": old})
    node.imports({"a": new}, *FLAGS)
    assert {"web/flags/a": new} == node.values("web/")


def test_prune_needs_the_prefix_of_the_provider(node):
    node.set(stored := {"web/size": "20", "web/flags/old": "on", "web/flags/beta": "off"})
    result, _ = node.imports(DOCUMENT, "--prefix", "web/", "--flags", "--prune")
    assert (2, stored) == (result.exit_code, node.values("web/"))
    node.imports(DOCUMENT, *FLAGS, "--prune")
    assert {"web/size", "web/flags/beta", "web/flags/rate"} == set(node.values("web/"))


@pytest.mark.parametrize("flag", [SWITCH, "on"])
def test_a_flag_with_the_wrong_indentation_is_not_pruned(node, flag):
    node.set(stored := {"web/flags/b": "on"})
    result, _ = node.imports({"flags": {"a": "on"}, "b": flag}, *FLAGS, "--prune")
    assert (2, stored) == (result.exit_code, node.values("web/"))


@pytest.mark.parametrize(("document", "prefix"), [(DOCUMENT, "web/"), (DOCUMENT, "web/flags/"), ({"beta": SWITCH}, "web/flags/")])
def test_without_the_option_the_flags_are_split_and_a_warning_has_the_command(node, document, prefix):
    result, _ = node.imports(document, "--prefix", prefix)
    assert any(key.endswith("/beta/state") for key in node.values("web/"))
    words = shlex.split(result.stderr.partition("provider's prefix: hraft ")[2].partition("\n")[0])
    assert ["import", "-", *FLAGS, "--dry-run"] == words[-6:]


def test_a_missing_library_names_the_extra(node, monkeypatch):
    for name in ("hraft.cli.importing.flag_check", "hraft.contrib.flag_values"):
        monkeypatch.delitem(sys.modules, name, raising=False)
    monkeypatch.setitem(sys.modules, "openfeature.contrib.tools.flagd.core", None)
    result, _ = node.imports({}, *FLAGS)
    assert 2 == result.exit_code
    assert "the extra `openfeature`" in result.stderr


def test_a_first_import_with_a_short_prefix_does_not_prune_the_settings(node):
    node.set(stored := {"web/size": "20"})
    result, _ = node.imports(DOCUMENT, "--prefix", "web/", "--flags", "--prune")
    assert (2, stored) == (result.exit_code, node.values("web/"))


def test_words_of_yaml_as_the_values_of_variants_get_a_warning(node):
    result, _ = run(node, "import", "-", "--format=yaml", *FLAGS, stdin=b"a: {state: ENABLED, variants: {on: yes, off: no}}")
    assert "the variants of 'a' are strings" in result.stderr


def import_yaml(node, text):
    return run(node, "import", "-", "--format=yaml", *FLAGS, stdin=text.encode())[0]


def with_condition(condition):
    return f"a:\n  state: ENABLED\n  variants: {{on: true, off: false}}\n  targeting: {{if: [{condition}, on, off]}}\n"


@pytest.mark.parametrize(
    ("text", "warning", "stored"),
    [
        (with_condition("{in: [{var: targetingKey}, [1001]]}"), "ids in quotes", "[1001]"),
        (with_condition("{sem_ver: [{var: version}, '>=', 1.10]}"), "version in quotes", ",1.10]"),
        (with_condition("{'!=': [{var: banned}, yes]}"), "line 4: an unquoted", '"yes"'),
        (with_condition("{and: [{in: [{var: country}, [NO, SE]]}]}"), "line 4: an unquoted", '"NO"'),
        (with_condition("{$ref: b}") + "$evaluators: {b: {'==': [no, {var: b}]}}", "line 5: an unquoted", '"no"'),
        ("a: {state: ENABLED, variants: {plain: {<<: {fuzzy: no}}}}", "line 1: an unquoted", '{"fuzzy":"no"}'),
        ("a: {state: ENABLED, variants: {plain: [[off]]}}", "line 1: an unquoted", '"off"'),
        ("a: '\"blue\"'", "quotes are part", '"blue"'),
    ],
)
def test_a_value_of_a_doubtful_type_gets_a_warning_and_is_not_converted(node, text, warning, stored):
    assert warning in import_yaml(node, text).stderr
    assert stored in node.values("web/")["web/flags/a"]


@pytest.mark.parametrize(
    "text",
    [
        with_condition("{in: [{var: country}, ['NO', SE]]}"),
        with_condition("{'==': [{fractional: [[on, 1], [off, 1]]}, 'on']}"),
        "a: {state: ENABLED, variants: {off: off, shadow: shadow}, defaultVariant: off}\nin: no\nstate: on",
        "a: {state: ENABLED, variants: {plain: {no: 'no', fuzzy: false}}}",
        "defaultVariant: on",
        "defaultVariant: {state: ENABLED, variants: {on: true}}",
    ],
)
def test_right_yaml_gets_no_warning(node, text):
    result = import_yaml(node, text)
    assert 0 == result.exit_code
    assert "warning" not in result.stderr


@pytest.mark.parametrize(("old", "new", "warns"), [("0.5%", 1, True), ("0%", 1, True), ("5%", 0, False), ("off", 1, False)])
def test_1_over_a_percentage_gets_a_warning(node, old, new, warns):
    node.set({"web/flags/a": old})
    result, _ = node.imports({"a": new}, *FLAGS)
    assert (warns, {"web/flags/a": str(new)}) == ("all users" in result.stderr, node.values("web/"))


@pytest.mark.parametrize(
    ("document", "reason"),
    [
        ({"flags": {"a": SWITCH, "defaultVariant": "on"}}, "outside its flag"),
        ({"flags": {"a": SWITCH}, "defaultVariant": "on"}, "outside its flag"),
        ({"a": SWITCH, "defaultVariant": "on"}, "outside its flag"),
        ({"kind": "FeatureFlag", "metadata": {"name": "a"}, "spec": {"flagSpec": DOCUMENT}}, "`spec.flagSpec`"),
        ({"kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"flags.json": "{}"}}, "`data`"),
        ({"flags": [{"key": "a", **SWITCH}]}, "`key`"),
        ({"metadata": {"a": "x" * 500_000}, "flags": dict.fromkeys(range(40), SWITCH)}, "copies of the file's metadata"),
        (dict.fromkeys(range(100)), "'19': it has no value\n  and 80 more"),
    ],
)
def test_a_file_of_the_wrong_shape_is_refused_with_the_reason(node, document, reason):
    result, _ = node.imports(document, *FLAGS)
    assert (2, 0) == (result.exit_code, node.count("web/"))
    assert reason in result.stderr
