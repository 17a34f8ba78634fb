"""A file gives the same instance through `hraft import` and a mirror as through its own reader and the model's library."""

import dataclasses
from datetime import date
from importlib.util import find_spec
from typing import Any

import pydantic
import pytest
from hypothesis import given, settings

from hraft import InvalidSettings
from hraft.client.mirrors.settings import SettingsReader
from tests.support.requirements import require

pytestmark = pytest.mark.long

require("pydantic_settings", find_spec("pydantic_settings"), 'pip install -e ".[integration]"')

from tests.support.drawn_settings import (  # noqa: E402
    IMPORTS,
    check_files,
    check_overrides,
    from_file,
    from_store,
    is_same,
    overridden_documents,
)


def test_a_file_gives_the_same_instance_or_a_message():
    check_files(300)


@settings(max_examples=150)
@given(overridden_documents())
def test_a_key_overrides_one_value_of_a_json_key_at_any_depth(example):
    check_overrides(*example)


EVERYWHERE = ['""', '" "', '"a"', '"null"', '"false"', '"5"', "0", "5", "-1.5", "1.10", "true", "false", "[]", "{}", '[1, "a"]']
SCALARS = {
    "json": [*EVERYWHERE, "null", "1e3", '{"a": null}'],
    "toml": [*EVERYWHERE, "1e3", "0x10", "inf", "2027-01-01", "2027-01-01T03:04:05", "03:04:05", "{a = false}"],
    "yaml": [*EVERYWHERE, "", "~", "null", "''", "|", "a", "no", "010", "22:22", ".inf", "2027-01-01", "{a: }", "[~]", "&anchor"],
}
NULLS = [("json", "null"), ("yaml", ""), ("yaml", "~"), ("yaml", "null"), ("yaml", "&anchor"), ("yaml", "# none")]
#: For each format, a field with the scalar, and a table that has the scalar beside a string.
FORMS = {
    "json": ('{"field": %s}', '{"field": {"entry": %s, "other": "a"}}'),
    "toml": ("field = %s", '[field]\nentry = %s\nother = "a"'),
    "yaml": ("field: %s\n", "field:\n  entry: %s\n  other: a"),
}
ANNOTATIONS = [
    str,
    str | None,
    int,
    int | None,
    float,
    bool,
    bool | None,
    bool | str,
    int | str,
    date,
    list,
    list[str],
    dict,
    Any,
]
UNTYPED = [dict, dict[str, Any], dict[str, Any] | None, dict[str, object]]
#: What JSON does not have.
ONLY_TEXT = {"inf", ".inf", "2027-01-01", "2027-01-01T03:04:05", "03:04:05", "no", "010", "22:22"}
#: PyYAML reads these as booleans, numbers or dates, and YAML 1.2 does not. They stay text, with a warning.
OF_OLD_YAML = {"no", "010", "22:22", ".inf", "2027-01-01"}
BOOLEANS = {"true", "false", "no"}
#: The scalars that an import may refuse although a library accepts them, because their text means something else as a key.
REFUSABLE = {
    int: {*BOOLEANS, "1e3", "22:22"},
    int | None: {*BOOLEANS, "1e3", "22:22"},
    float: {*BOOLEANS, "22:22", ".inf"},
    bool | str: {"0", "no"},
    int | str: {*BOOLEANS, "0", "5", "1e3", "0x10"},
    Any: {scalar for scalars in SCALARS.values() for scalar in scalars} - {'""', '" "', '"a"', '"5"', "''", "a"},
}


def model_with(annotation, library):
    if library == "pydantic":
        return pydantic.create_model("Settings", field=(annotation, ...), summary=(str, ""))
    return dataclasses.make_dataclass("Settings", [("field", annotation), ("summary", str, "")])


@pytest.mark.parametrize("library", ["msgspec", "pydantic"])
@pytest.mark.parametrize("kind", SCALARS)
@pytest.mark.parametrize("annotation", ANNOTATIONS, ids=str)
def test_each_scalar_gives_the_same_field_or_is_refused(annotation, kind, library):
    model = model_with(annotation, library)
    for scalar in SCALARS[kind]:
        text = FORMS[kind][0] % scalar
        expected = from_file(model, kind, text)
        found, outcome = from_store(model, kind, text, IMPORTS[0])
        if expected is None:
            if (kind, scalar) in NULLS:  # Otherwise, a mirror reads more spellings than the libraries do.
                assert "'p/field'" in " ".join(outcome.errors), text
        elif outcome.exit_code:
            assert scalar in REFUSABLE.get(annotation, ()), text
            assert "'p/field" in " ".join(outcome.errors), text
        elif not is_same(found, expected):
            # A file with only strings may be an export, which must not be refused.
            assert (kind == "yaml" and scalar in OF_OLD_YAML) or scalar in ('"null"', '"false"'), text
            assert "'p/field'" in outcome.messages or "line 1" in outcome.messages, text


@pytest.mark.parametrize("library", ["msgspec", "pydantic"])
@pytest.mark.parametrize("kind", SCALARS)
@pytest.mark.parametrize("annotation", UNTYPED, ids=str)
def test_each_scalar_in_a_table_without_types_arrives_as_it_is(annotation, kind, library):
    model = model_with(annotation, library)
    for scalar in SCALARS[kind]:
        text = FORMS[kind][1] % scalar
        for imports in IMPORTS:
            found, outcome = from_store(model, kind, text, imports)
            messages = outcome.messages
            if scalar in ONLY_TEXT:
                assert "p/field" in messages or "line 2" in messages, text
            else:
                assert is_same(found, from_file(model, kind, text)), text
                assert not messages or scalar == "&anchor", text


@pytest.mark.parametrize(("kind", "scalar"), NULLS)
@pytest.mark.parametrize("annotation", ANNOTATIONS, ids=str)
def test_without_a_model_null_gives_the_same_field_or_a_message(annotation, kind, scalar):
    model, text = model_with(annotation, "pydantic"), FORMS[kind][0] % scalar
    found, outcome = from_store(model, kind, text, [()])
    messages = outcome.messages
    is_named = "'field'" in messages and (kind != "yaml" or "line 1" in messages)
    assert isinstance(found, InvalidSettings) or is_same(found, from_file(model, kind, text)) or is_named


class Db(pydantic.BaseModel):
    host: str = "localhost"
    port: int = 5432
    password: str = "default"


def test_the_environment_goes_before_the_default_of_a_nested_model(monkeypatch):
    from pydantic_settings import BaseSettings

    class Settings(BaseSettings, env_nested_delimiter="__"):
        db: Db = Db(port=6432)

    def read():
        return SettingsReader(Settings, "web/").read({"db/host": b"prod"}, []).db

    monkeypatch.setenv("DB__PASSWORD", "secret")
    assert Db(host="prod", port=6432, password="secret") == read()
    monkeypatch.setenv("DB__PORT", "1")
    assert Db(host="prod", port=1, password="secret") == read()


def test_an_argument_of_a_default_wins_over_the_environment_of_its_own_class(monkeypatch):
    from pydantic_settings import BaseSettings

    class Pool(BaseSettings):
        host: str = ""
        port: int = 5432

    class Settings(pydantic.BaseModel):
        db: Pool = Pool(port=6432)

    monkeypatch.setenv("PORT", "80")
    assert 6432 == SettingsReader(Settings, "web/").read({"db/host": b"a"}, []).db.port
