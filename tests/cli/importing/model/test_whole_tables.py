"""Which tables `hraft import --model` stores as JSON in one key."""

import json
from collections import OrderedDict
from datetime import timedelta
from typing import Annotated, Any

import pytest
from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, Secret, create_model

from tests.support.mirrored_store import WITH_MODEL

Days = Annotated[timedelta, BeforeValidator(lambda value: timedelta(days=value) if isinstance(value, int) else value)]
Pairs = Annotated[list[tuple[str, str]], BeforeValidator(lambda table: list(table.items()))]
OnlyFirst = Annotated[dict[str, str], AfterValidator(lambda table: dict(list(table.items())[:1]))]
UNSORTED = {"vip": "a", "default": "b"}
SORTED = {"default": "b", "vip": "a"}


class Db(BaseModel):
    host: str = "localhost"
    options: dict[str, Any] = {}


def imports(store, model, table, *options):
    return store.imports(json.dumps({"a": table}), "json", *WITH_MODEL, *options, model=model)


def with_a(annotation):
    return create_model("Settings", a=(annotation, ...))


#: An annotation, a table of the file, and the stored keys.
TABLES = {
    "typed entries": (dict[str, int], {"b": 1}, ["a/b"]),
    "plain strings without a type": (dict[str, Any], {"b": "c"}, ["a/b"]),
    "a number without a type": (dict[str, Any], {"b": 1}, ["a"]),
    "false without a type": (dict[str, Any], {"b": False}, ["a"]),
    "a string that looks typed": (dict[str, Any], {"b": "false"}, ["a"]),
    "a nested table without a type": (dict[str, Any], {"b": {"c": "d"}}, ["a"]),
    "a boolean whose type also allows text": (dict[str, bool | str], {"b": False}, ["a"]),
    "typed booleans": (dict[str, bool], {"b": False}, ["a/b"]),
    "an OrderedDict": (OrderedDict[str, str], UNSORTED, ["a"]),
    "an OrderedDict in byte order": (OrderedDict[str, str], SORTED, ["a"]),
    "an OrderedDict or a model": (create_model("Remote", host=(str, ...)) | OrderedDict[str, int], {"b": 1, "a": 2}, ["a"]),
    "a validator that depends on the order": (OnlyFirst, UNSORTED, ["a"]),
    "a validator that makes a list": (Pairs, UNSORTED, ["a"]),
    "a validator that depends on the types": (dict[str, Days], {"logs": 30}, ["a"]),
    "a nested model": (Db, {"host": "b", "options": {"c": 1}}, ["a/host", "a/options"]),
    "a table of models": (dict[str, Db], {"main": {"host": "b"}}, ["a/main/host"]),
}


@pytest.mark.parametrize(("annotation", "table", "keys"), TABLES.values(), ids=TABLES)
def test_a_mirror_gets_the_table_of_the_file(store, annotation, table, keys):
    model = with_a(annotation)
    assert "" == imports(store, model, table).messages
    assert keys == list(store.keys())
    assert model(a=table) == store.new_value(model)


@pytest.mark.parametrize("annotation", [dict[str, str], Secret[dict[str, str]], Any, dict[str, str] | Db])
def test_a_table_that_loses_its_order_keeps_its_keys_and_gets_a_warning(store, annotation):
    [warning] = imports(store, with_a(annotation), UNSORTED).warnings
    assert "byte order: 'p/a'; if the order matters, declare the field as an OrderedDict" in warning
    assert ["a/default", "a/vip"] == list(store.keys())


@pytest.mark.parametrize("names", [["eu", "eu-west"], ["eu-west", "eu"]])
@pytest.mark.parametrize("entry", [{"host": "b"}, {}])
def test_the_warning_follows_the_order_of_the_keys_in_which_a_slash_comes_after_a_hyphen(store, names, entry):
    model = with_a(dict[str, Db])
    outcome = imports(store, model, dict.fromkeys(names, entry))
    has_lost_order = names != list(store.new_value(model).a)
    assert has_lost_order == ("byte order: 'p/a'" in outcome.messages)


#: An annotation of the entries, a format, and a file that sets the entries `{0}` and `{1}` with separate keys.
FLAT_FILES = [
    (str, "env", "A__{0}=1\nA__{1}=2"),
    (Db, "env", "A__{0}__OPTIONS={{}}\nA__{0}__HOST=1\nA__{1}__HOST=2"),
    (str, "csv", "key,value\na/{0},1\na/{1},2"),
    (str, "json", '{{"a/{0}": "1", "a/{1}": "2"}}'),
]


@pytest.mark.parametrize(("entry", "kind", "text"), FLAT_FILES)
def test_separate_keys_for_an_ordered_dict_are_refused_unless_they_keep_their_order(store, entry, kind, text):
    model = with_a(OrderedDict[str, entry])
    outcome = store.imports(text.format("vip", "default"), kind, *WITH_MODEL, model=model)
    assert "'p/a': its entries would lose their order" in outcome.errors[0]
    assert {} == store.keys()

    assert "" == store.imports(text.format("default", "vip"), kind, *WITH_MODEL, model=model).messages
    assert ["default", "vip"] == list(store.new_value(model).a)


def first_name(table):
    return next(iter(table))


def test_a_table_with_separate_keys_is_refused_if_its_order_changes_the_result_of_a_validator(store):
    model = create_model("Settings", a=(Annotated[Any, AfterValidator(first_name)], ...), other=(dict[str, str], ...))
    outcome = store.imports(json.dumps({"other": UNSORTED, "a": UNSORTED}), "json", *WITH_MODEL, model=model)
    assert "'p/a': its entries would lose their order" in outcome.errors[0]
    assert "1 wrong" in outcome.errors[1]

    assert [] == store.imports(json.dumps({"other": UNSORTED, "a": SORTED}), "json", *WITH_MODEL, model=model).errors
    assert "default" == store.new_value(model).a


@pytest.mark.parametrize("entry", [{"host": "b"}, {"options": {"b": 1}}])
def test_a_table_of_models_is_stored_as_json_only_if_its_order_changes_the_result_of_a_validator(store, entry):
    annotation = Annotated[dict[str, Db], AfterValidator(first_name)]
    model = create_model("Settings", a=(annotation, ...), b=(annotation, ...), other=(dict[str, Db], ...))
    table = {"vip": entry, "default": {"host": "c"}}
    file = {"other": table, "a": table, "b": table}
    assert [] == store.imports(json.dumps(file), "json", *WITH_MODEL, model=model).errors
    assert {"a", "b"} == set(store.keys()) & set(file)
    assert model(**file) == store.new_value(model)


@pytest.mark.parametrize(
    ("annotation", "kind", "text"),
    [
        (OnlyFirst, "json", json.dumps({"a": SORTED})),
        (OrderedDict[str, str], "env", "A__DEFAULT=b\nA__VIP=a"),
        (OrderedDict[str, str], "env", "A__NEW=c\nA__VIP=a"),
    ],
)
def test_separate_keys_are_refused_if_stored_json_would_give_them_another_order(store, annotation, kind, text):
    model = with_a(annotation)
    imports(store, model, UNSORTED)
    assert "'p/a': its JSON has another order than the file" in store.imports(text, kind, *WITH_MODEL, model=model).errors[0]
    assert ["a"] == list(store.keys())

    store.put("a", json.dumps({"default": "b", "new": "c", "vip": "a"}))
    assert [] == store.imports(text, kind, *WITH_MODEL, model=model).errors


@pytest.mark.parametrize("annotation", [dict[str, str], dict[str, Any]])
def test_stored_json_may_have_another_order_if_the_model_does_not_depend_on_it(store, annotation):
    store.put("a", json.dumps(UNSORTED | {"other": "c"}))
    store.put("a/", "")
    text = "key,value\na/default,b\na/vip,a\na/text/html,d"
    assert [] == store.imports(text, "csv", *WITH_MODEL, model=with_a(annotation)).errors


class Backend(BaseModel):
    labels: dict[str, str] = {}


def test_the_table_whose_order_matters_is_found_among_many_others(store):
    model = create_model("Settings", many=(dict[str, Backend], ...), a=(Annotated[Any, AfterValidator(first_name)], ...))
    many = {f"backend{number}": {"labels": UNSORTED} for number in range(250)}
    outcome = store.imports(json.dumps({"many": many, "a": UNSORTED}), "json", *WITH_MODEL, model=model)
    assert "'p/a': its entries would lose their order" in outcome.errors[0]


def test_the_tables_of_one_field_are_checked_together_if_their_order_matters(store):
    tenant = create_model("Tenant", routes=(Annotated[dict[str, Db], AfterValidator(first_name)], ...))
    model = with_a(dict[str, tenant])
    tenants = {f"tenant{number:03}": {"routes": {"vip": {"host": "a"}, "default": {"host": "b"}}} for number in range(250)}
    assert [] == imports(store, model, tenants).errors
    assert model(a=tenants) == store.new_value(model)


def test_an_inner_table_is_not_blamed_for_the_order_of_the_outer_one(store):
    model = with_a(Annotated[dict[str, Backend], AfterValidator(first_name)])
    store.put("a/first/labels/vip", "a")
    assert [] == imports(store, model, {"second": {"labels": UNSORTED}}).errors


def test_separate_keys_can_override_the_entries_of_an_ordered_dict_that_is_stored_as_json(store):
    model = with_a(OrderedDict[str, str])
    imports(store, model, UNSORTED)
    assert "" == store.imports("A__VIP=c\nA__DEFAULT=d", "env", *WITH_MODEL, model=model).messages
    assert OrderedDict(vip="c", default="d") == store.new_value(model).a


@pytest.mark.parametrize("annotation", [OrderedDict[str, str], Db])
def test_a_line_with_json_is_refused_if_a_stored_key_would_override_its_entry_with_another_value(store, annotation):
    model = with_a(annotation)
    store.put("a/host", "old")
    assert "" == store.imports("""A='{"host": "old"}'""", "env", *WITH_MODEL, model=model).messages

    line = """A='{"host": "new"}'"""
    assert (
        "'p/a/host': it overrides an entry of the file's JSON" in store.imports(line, "env", *WITH_MODEL, model=model).errors[0]
    )

    store.imports(line, "env", *WITH_MODEL, "--prune", model=model)
    assert model(a={"host": "new"}) == store.new_value(model)


def test_json_that_is_only_valid_with_the_stored_keys_that_override_it_is_refused(store):
    store.put("a/host", "old")
    outcome = store.imports("""A='{"host": null}'""", "env", *WITH_MODEL, model=with_a(Db))
    assert "'p/a/host': it overrides an entry of the file's JSON" in outcome.errors[0]


@pytest.mark.parametrize(("annotation", "new"), [(Db, "new"), (dict[str, Any], False)])
def test_the_advice_for_an_overriding_key_gives_a_program_only_the_old_or_the_new_value(store, annotation, new):
    model, table = with_a(annotation), json.dumps({"host": new})
    store.put("a/host", "old")
    [error, _] = store.imports(f"A='{table}'", "env", *WITH_MODEL, model=model).errors
    assert "store that JSON with `hraft put`, and then delete this key with `hraft del`" in error

    store.put("a", table)
    assert model(a={"host": "old"}) == store.new_value(model)
    store.delete("a/host")
    assert model(a={"host": new}) == store.new_value(model)
    assert "" == store.imports(f"A='{table}'", "env", *WITH_MODEL, model=model).messages


class Pool(BaseModel, populate_by_name=True):
    size: int = Field(5, alias="most")


class Pooled(BaseModel, populate_by_name=True):
    pool: Pool = Field(Pool(), alias="connections")


@pytest.mark.parametrize("key", ["a/pool/size", "a/pool/most", "a/connections/size", "a/connections/most"])
def test_json_is_refused_if_a_stored_key_overrides_its_entry_under_any_name(store, key):
    store.put(key, "1")
    outcome = store.imports("""A='{"connections": {"size": 50}}'""", "env", *WITH_MODEL, model=with_a(Pooled))
    assert f"'p/{key}': it overrides an entry of the file's JSON" in outcome.errors[0]


def test_an_ordered_dict_replaces_its_separate_keys_and_follows_the_file(store):
    model = with_a(OrderedDict[str, str])
    store.put("a/vip", "old")
    for table in UNSORTED, SORTED:
        assert "" == imports(store, model, table).messages
        assert ["a"] == list(store.keys())
        assert OrderedDict(table) == store.new_value(model).a


def test_a_number_in_an_ordered_dict_of_strings_is_refused(store):
    outcome = imports(store, with_a(OrderedDict[str, str]), {"port": 8080})
    assert 2 == outcome.exit_code
    assert "'p/a'" in outcome.errors[0]


def test_a_number_for_a_string_keeps_its_key_because_json_would_be_invalid(store):
    model = with_a(dict[str, str])
    imports(store, model, {"port": 8080})
    assert {"port": "8080"} == store.new_value(model).a


def test_importing_a_table_again_with_the_model_repairs_its_types(store):
    model = with_a(dict[str, Any])
    store.imports("a.debug = false", "toml")
    assert "'p/a/debug'" in store.imports("{}", "json", *WITH_MODEL, "--dry-run", model=model).errors[0]
    imports(store, model, {"debug": False})
    assert {"debug": False} == store.new_value(model).a


def test_a_yaml_exponent_is_a_number_with_a_warning_if_pyyaml_reads_a_string(store):
    model = with_a(dict[str, Any])
    [warning] = store.imports("a:\n  commit: 1e3\n  rate: 1e-3\n  size: 1.0e+3", "yaml", *WITH_MODEL, model=model).warnings
    assert "stored as numbers: 'p/a/commit' (line 2), 'p/a/rate' (line 3);" in warning
    assert {"commit": 1000, "rate": 0.001, "size": 1000} == store.new_value(model).a


def test_an_unknown_name_in_a_whole_table_is_named_with_its_entry(store):
    outcome = imports(store, with_a(OrderedDict[str, Db]), {"z": {"hots": "a"}, "b": {}})
    assert "'p/a/z/hots': the model has no such field; did you mean 'p/a/z/host'?" in outcome.errors[0]
