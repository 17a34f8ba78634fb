"""`hraft import --model` refuses a value that would reach the model differently as a key than from the file."""

import itertools
import json
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal

import pytest
from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, PrivateAttr, create_model, model_validator

from tests.support.mirrored_store import WITH_MODEL


def if_type(kind, convert):
    """Return a validator that converts only the values of one type."""
    return BeforeValidator(lambda value: convert(value) if isinstance(value, kind) else value)


Days = Annotated[timedelta, if_type(int, lambda days: timedelta(days=days))]
Octal = Annotated[int, if_type(str, lambda digits: int(digits, 8))]
Origins = Annotated[list[str], BeforeValidator(lambda value: value.split(",") if isinstance(value, str) else value or [])]
Ports = Annotated[list[int], if_type(int, lambda port: [port])]
InUtc = Annotated[datetime, if_type(datetime, lambda value: value.replace(tzinfo=UTC))]
NamedByValue = Annotated[dict[str, int], BeforeValidator(lambda value: {repr(value): 1})]


class Db(BaseModel):
    host: str = "localhost"
    port: int = 5432


class Cache(BaseModel):
    is_on: bool = True
    path: str = ""

    @model_validator(mode="before")
    @classmethod
    def _short_form(cls, value):
        if isinstance(value, bool):
            return {"is_on": value}
        return {"path": value} if isinstance(value, str) else value


class Policy:
    """It has no `__eq__`."""

    def __init__(self, spec):
        self.keep = spec.keep


class Open(BaseModel, extra="allow"):
    size: int = 1


class ContainingItself(BaseModel):
    a: Days
    _own: Any = PrivateAttr()

    def model_post_init(self, context):
        self._own = self


@dataclass
class Token:
    a: bytes


def with_a(annotation, default=...):
    """Return a model with the field `a`, and two other fields that are never at fault."""
    return create_model("Settings", a=(annotation, default), size=(int, 1), wait=(timedelta, timedelta(0)))


WithPolicy = with_a(Annotated[create_model("Spec", keep=(Days, ...)), AfterValidator(Policy)])
WithUnion = with_a(list[create_model("Plain") | create_model("Expiring", ttl=(timedelta, ...))])

#: A model, a format, a file, and the key that the error names.
REFUSED = {
    "days in TOML": (with_a(Days), "toml", "size = 5\na = 4711", "a"),
    "days in JSON": (with_a(Days), "json", '{"size": 5, "a": 4711}', "a"),
    "days in YAML": (with_a(Days), "yaml", "size: 5\na: 4711", "a"),
    "days beside a duration that pydantic rejects": (with_a(Days), "toml", 'wait = "5m"\na = 4711', "a"),
    "octal digits": (with_a(Octal), "yaml", 'size: 5\na: "4711"', "a"),
    "null for a list": (with_a(Origins), "yaml", "size: 5\na:", "a"),
    "null for a string": (with_a(str), "yaml", "a:", "a"),
    "a short form": (with_a(Cache), "yaml", "size: 5\na: false", "a"),
    "a number that only the file may have": (with_a(Ports), "toml", "a = 4711", "a"),
    "a name that is made from the value": (with_a(NamedByValue), "toml", "a = 4711", "a"),
    "an object without __eq__": (WithPolicy, "toml", "a.keep = 4711", "a/keep"),
    "an instance that contains itself": (ContainingItself, "toml", "a = 4711", "a"),
    "a number for Any": (with_a(Any), "toml", "a = 4711", "a"),
    "inf for Any": (with_a(Any), "toml", "a = inf", "a"),
    "a TOML date for Any": (with_a(Any), "toml", "a = 2027-01-01", "a"),
    "a TOML date in its own key of a table": (with_a(dict[str, Any]), "toml", "a.b = 2027-01-01", "a/b"),
    "a number in a table for Any": (with_a(Any), "toml", "a.b = 4711", "a/b"),
    "false in a table for Any": (with_a(Any), "toml", 'a.b = "false"', "a/b"),
    "a number for int | str": (with_a(int | str), "toml", "a = 4711", "a"),
    "off for bool | str": (with_a(bool | str), "toml", 'a = "off"', "a"),
    "a quoted false for bool | str": (with_a(bool | str), "toml", 'size = 5\na = "false"', "a"),
    "an extra number": (Open, "toml", "a = 4711", "a"),
    "an extra boolean": (Open, "toml", "a.b = false", "a/b"),
    "a name that no model of a union has": (WithUnion, "json", '{"a": [{"_comment": "4711"}]}', "a/_comment"),
    "a value that a union would drop": (WithUnion, "json", '{"a": [{"ttl": null}]}', "a"),
    "an integer that Python does not convert": (with_a(int), "json", '{"a": %s}' % ("9" * 5000), "a"),
}


@pytest.mark.parametrize(("model", "kind", "text", "name"), REFUSED.values(), ids=REFUSED)
def test_a_refusal_names_only_the_key_at_fault_and_no_value(store, model, kind, text, name):
    outcome = store.imports(text, kind, *WITH_MODEL, model=model)
    assert 2 == outcome.exit_code
    assert {} == store.keys()
    assert f"'p/{name}'" in outcome.errors[0]
    assert "p/size" not in outcome.messages
    assert "p/wait" not in outcome.messages
    assert "4711" not in outcome.messages


#: A model, a format, a file, and the value of the field `a` in a mirror.
ACCEPTED = {
    "a quoted number for Any": (with_a(Any), "toml", 'a = "5"', "5"),
    "a quoted number for int | str": (with_a(int | str), "toml", 'a = "5"', "5"),
    "a number for int | Literal": (with_a(int | Literal["auto"]), "toml", "a = 5", 5),
    "a quoted extra number": (Open, "toml", 'a = "5"', "5"),
    "false for bool | str": (with_a(bool | str), "toml", "a = false", False),
    "days as a duration": (with_a(Days), "toml", 'a = "P30D"', timedelta(days=30)),
    "a duration that pydantic rejects": (with_a(timedelta), "toml", 'a = "5m"', timedelta(minutes=5)),
    "None in TOML": (with_a(int | None), "toml", 'size = 5\na = "null"', None),
    "the digits of a Decimal": (with_a(Decimal), "toml", "a = 0.10000000000000000001", Decimal("0.10000000000000000001")),
    "bytes": (Token, "toml", 'a = "abcd"', b"abcd"),
    "a TOML date": (with_a(date), "toml", "a = 2027-01-01", date(2027, 1, 1)),
    "a YAML date": (with_a(list[date]), "yaml", "a: [2027-01-01]", [date(2027, 1, 1)]),
    "a YAML date for a string": (with_a(str), "yaml", "a: 2027-01-01", "2027-01-01"),
    "an invalid YAML date": (with_a(str), "yaml", "a: 2027-13-45", "2027-13-45"),
    "a quoted YAML date for Any": (with_a(Any), "yaml", "a: '2027-01-01'", "2027-01-01"),
    "an exponent in YAML": (with_a(list[Any]), "yaml", "a: [1e-3]", [0.001]),
    "one field of a default instance": (with_a(Db, Db(port=6432)), "toml", 'a.host = "b"', Db(host="b", port=6432)),
    "a flat name": (with_a(Db), "json", '{"a/port": 1}', Db(port=1)),
    "CSV": (with_a(int), "csv", "key,value\na,1", 1),
}


@pytest.mark.parametrize(("model", "kind", "text", "value"), ACCEPTED.values(), ids=ACCEPTED)
def test_a_value_that_arrives_is_imported_without_a_message(store, model, kind, text, value):
    assert "" == store.imports(text, kind, *WITH_MODEL, model=model).messages
    assert value == store.new_value(model).a


#: A model, a format, a file, and a part of the only warning.
WARNED = {
    "a YAML date for Any": (with_a(Any), "yaml", "a: 2027-01-01", "dates and times as text"),
    "a YAML date for a validator": (with_a(InUtc), "yaml", "a: 2027-01-01 10:00:00", "dates and times as text"),
    "a date in a list without types": (with_a(list[Any]), "toml", "a = [2027-01-01]", "dates and times as text"),
    "a date in a table without types": (with_a(dict[str, Any]), "toml", "a = {b = 2027-01-01, c = 1}", "dates and times as text"),
    "the string null": (with_a(str | None), "toml", 'size = 5\na = "null"', "read as None"),
    "false for bool | str in an export": (with_a(bool | str), "json", '{"a": "false", "size": "5"}', "read as bool"),
    "spaces around a path": (with_a(Path), "toml", 'a = " b "', "read without its white space"),
    "a number for a string": (with_a(str), "toml", "a = 1.10", "read as text"),
}


@pytest.mark.parametrize(("model", "kind", "text", "words"), WARNED.values(), ids=WARNED)
def test_a_difference_that_a_file_cannot_always_avoid_gets_a_warning(store, model, kind, text, words):
    outcome = store.imports(text, kind, *WITH_MODEL, model=model)
    assert 0 == outcome.exit_code
    [warning] = outcome.warnings
    assert "'p/a'" in warning
    assert words in warning


def test_a_refusal_names_both_types(store):
    outcome = store.imports("a = 1.5", "toml", *WITH_MODEL, model=with_a(Any))
    assert "gets float from the file, but str from the store" in outcome.errors[0]


def test_a_value_is_found_behind_many_harmless_ones(store, monkeypatch):
    monkeypatch.setattr("hraft.cli.importing.model.changed_types._TRIALS_COUNT", 2)
    model = create_model("Settings", **dict.fromkeys("abcde", (int, ...)), late=(Days, ...), last=(int, ...))
    text = json.dumps({**dict.fromkeys("abcde", "1"), "late": 30, "last": "1"})
    assert "'p/late'" in store.imports(text, "json", *WITH_MODEL, model=model).messages


@pytest.mark.parametrize("cycle", [range(100), [0, 0, 0, 1, 1, 1, 1, 1]], ids=["always new", "equal by chance"])
@pytest.mark.parametrize("start", range(8))
def test_a_default_that_varies_is_not_compared(store, cycle, start):
    numbers = itertools.islice(itertools.cycle(cycle), start, None)
    model = create_model("Settings", jitter=(int, Field(default_factory=numbers.__next__)), price=(Decimal, ...))
    assert "" == store.imports("price = 19.9", "toml", *WITH_MODEL, model=model).messages


@pytest.mark.parametrize("odd_call", range(1, 6))
def test_a_default_that_is_rarely_different_is_not_compared(store, odd_call):
    calls = itertools.count(1)
    model = create_model("Settings", canary=(bool, Field(default_factory=lambda: next(calls) == odd_call)), size=(int, 1))
    assert "" == store.imports('size = "2"', "toml", *WITH_MODEL, model=model).messages
