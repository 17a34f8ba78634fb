"""Hypothesis draws models of settings with files for them. The judge is the format's reader, and then msgspec or pydantic."""

import dataclasses
import enum
import json
import sys
from copy import deepcopy
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Any, Literal, NamedTuple
from unittest import mock

import msgspec
import pydantic
import pytest
import tomli_w
import yaml
from hypothesis import strategies as st
from pydantic_settings import BaseSettings

from hraft import InvalidSettings
from hraft.client.mirrors.settings import SettingsReader
from tests.cli.cli_doubles import run
from tests.cli.store.import_doubles import Node

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib

ODD_NAMES = ("/", "/shop/", "/about", "text/html", "https://a.example/", "", " ", "a.b", "a//b", "ключ", "a", "b")
ODD_TEXTS = ("", " a ", "on", "false", "1", "1.10", "[1]", '{"a": 1}', "2027-01-01", "none", "a\nb", "ключ", "plain")
TEXTS = st.sampled_from(ODD_TEXTS) | st.text("ab/ \"'\\", max_size=4)
FLOATS = st.floats(allow_nan=False)
DAYS = st.dates(date(1990, 1, 1), date(2100, 1, 1))
ATTRIBUTES = ("host", "port", "db", "page_size")
ALIASES = {"page_size": "page-size", "db": "DB.main"}
WITH_MODEL = ("--model", "program:Settings")
#: Into an empty store, and over the keys that an import without a model has written.
IMPORTS = [[WITH_MODEL], [(), WITH_MODEL], [(), (*WITH_MODEL, "--prune")]]
_numbers = count()


class Level(enum.Enum):
    LOW = "low"
    HIGH = "high"


class Kind(NamedTuple):
    """An annotation, and the values that a file can have for it. With `is_clear`, text can tell its type."""

    annotation: Any
    values: st.SearchStrategy
    is_clear: bool = True


ANYTHING = st.recursive(
    st.booleans() | st.integers(-5, 5) | TEXTS | DAYS | st.just(1.5),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from(ODD_NAMES), inner, max_size=2),
    max_leaves=3,
)
#: What JSON can hold. In a table without types, all of it must arrive as it is.
OF_JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-5, 5) | TEXTS | st.sampled_from([1.5, 1.0, "null"]),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from(ODD_NAMES), inner, max_size=2),
    max_leaves=4,
)
TABLES = st.dictionaries(st.sampled_from(ODD_NAMES), OF_JSON, max_size=3)
SCALARS = [
    Kind(dict[str, Any], TABLES),
    Kind(dict, TABLES),
    Kind(str, TEXTS),
    Kind(int, st.integers(-(2**63), 2**63 - 1)),
    Kind(float, FLOATS | st.integers(-9, 9)),
    Kind(bool, st.booleans()),
    Kind(Decimal, st.sampled_from(["19.90", 3, 0.25])),
    Kind(timedelta, st.integers(0, 10**6) | st.sampled_from([0.5, "PT5M", "P1DT2H"])),
    Kind(date, DAYS),
    Kind(datetime, DAYS.map(lambda day: datetime.combine(day, time(3, 4, 5)))),
    Kind(time, st.times()),
    Kind(Path, st.sampled_from(["/srv", "a b", "1"])),
    Kind(Level, st.sampled_from(["low", "high"])),
    Kind(Literal[1, 2], st.sampled_from([1, 2])),
    Kind(int | None, st.none() | st.integers(0, 9)),
    Kind(int | bool, st.booleans() | st.integers(0, 2)),
    Kind(int | float, st.sampled_from([1, 1.0, 1.5])),
    Kind(list[str] | str, st.lists(TEXTS, max_size=2) | st.just("*")),
    Kind(list[int] | str, st.lists(st.integers(), max_size=2) | TEXTS, is_clear=False),
    Kind(str | None, st.none() | TEXTS | st.just("null"), is_clear=False),
    Kind(Path | None, st.none() | TEXTS, is_clear=False),
    Kind(bool | str, st.booleans() | TEXTS, is_clear=False),
    Kind(int | str, st.integers(0, 9) | TEXTS, is_clear=False),
    Kind(Literal["1", "auto"] | int, st.sampled_from([1, 2, "1", "auto"]), is_clear=False),
    Kind(dict[str, int] | str, st.dictionaries(st.sampled_from(ODD_NAMES), st.integers(0, 9), max_size=2) | TEXTS, False),
    Kind(Any, ANYTHING, is_clear=False),
]
#: A validator that gives another value if it runs twice.
PERCENT = Kind(Annotated[float, pydantic.AfterValidator(lambda percent: percent / 100)], st.integers(1, 99))
COMMAS = Kind(Annotated[list[str], pydantic.BeforeValidator(lambda text: text.split(","))], st.sampled_from(["a,b", "a"]))


@st.composite
def kinds(draw, library, depth):
    form = draw(
        st.sampled_from(["scalar"] * 3 + ["list", "mapping", "model", "model", "optional", "union"] if depth else ["scalar"])
    )
    if form == "scalar":
        return draw(st.sampled_from(SCALARS + [PERCENT, COMMAS] * (library == "pydantic")))
    if form == "model":
        return draw(models(library, depth - 1))
    if form == "optional":
        model = draw(models(library, depth - 1))
        return Kind(model.annotation | None, model.values | st.none(), model.is_clear)
    if form == "union":
        is_tagged = library != "pydantic" or draw(st.booleans())
        first, second = (draw(models(library, depth - 1, tag=tag if is_tagged else "")) for tag in ("one", "two"))
        return Kind(
            first.annotation | second.annotation, first.values | second.values, is_tagged and first.is_clear and second.is_clear
        )
    item = draw(kinds(library, depth - 1))
    if form == "list":
        return Kind(list[item.annotation], st.lists(item.values, max_size=2), item.is_clear)
    entries = st.dictionaries(st.sampled_from(ODD_NAMES), item.values, max_size=3)
    return Kind(dict[str, item.annotation], entries, item.is_clear)


@st.composite
def models(draw, library, depth, tag=None, is_root=False):
    """Each model has the field `summary`, which is computed from the others unless the file has it."""
    forms = ["model", "dataclass", *["settings"] * is_root] if library == "pydantic" else ["struct", *["dataclass"] * (not tag)]
    form = draw(st.sampled_from(forms))
    attributes = draw(st.lists(st.sampled_from(ATTRIBUTES), min_size=1, max_size=3, unique=True))
    has_aliases = (form, library) != ("dataclass", "msgspec") and draw(st.booleans())
    required, optional, fields, is_clear = {}, {}, [], True
    for attribute in attributes:
        kind = draw(kinds(library, depth))
        name = ALIASES.get(attribute, attribute) if has_aliases else attribute
        has_default = draw(st.sampled_from([True, True, False]))
        (optional if has_default else required)[name] = kind.values
        is_clear &= kind.is_clear
        fields.append((attribute, name, kind.annotation, _default_factory(kind.annotation) if has_default else None))
    if tag:
        required["type"] = st.just(tag)
    optional["summary"] = st.just("given")
    return Kind(_define(library, form, fields, tag), st.fixed_dictionaries(required, optional=optional), is_clear)


def _default_factory(annotation):
    """Return a factory for the default of a nested model that needs no arguments, or for a placeholder."""
    try:
        instance = annotation()
    except Exception:
        return lambda: "default"
    return (lambda: deepcopy(instance)) if hasattr(instance, "summary") else lambda: "default"


def _define(library, form, fields, tag):
    name = f"Model{next(_numbers)}"

    def summarize(self):
        self.summary = self.summary or " ".join(_shown(getattr(self, attribute)) for attribute, *_ in fields)
        return self

    def specified(make, alias):
        return [
            (attribute, annotation, make(**({"default_factory": factory} if factory else {}), **({alias: name} if alias else {})))
            for attribute, name, annotation, factory in fields
        ]

    if form == "struct":
        listed = [*specified(msgspec.field, "name"), ("summary", str, "")]
        return msgspec.defstruct(name, listed, kw_only=True, tag=tag, namespace={"__post_init__": summarize})
    if library == "msgspec":
        listed = [*specified(dataclasses.field, ""), ("summary", str, "")]
        return dataclasses.make_dataclass(name, listed, kw_only=True, namespace={"__post_init__": summarize})
    listed = [
        *specified(pydantic.Field, "alias"),
        ("summary", str, ""),
        *([("type", Literal[tag], pydantic.Field())] if tag else []),
    ]
    if form == "dataclass":
        namespace = {"__annotations__": {each[0]: each[1] for each in listed}, "__post_init__": summarize}
        return pydantic.dataclasses.dataclass(type(name, (), namespace | {each[0]: each[2] for each in listed}), kw_only=True)
    base = _Settings if form == "settings" else pydantic.BaseModel
    validators = {"summarize": pydantic.model_validator(mode="after")(summarize)}
    return pydantic.create_model(name, __base__=base, __validators__=validators, **{each[0]: each[1:] for each in listed})


class _Settings(BaseSettings, env_nested_delimiter="__", validate_default=False):
    pass


def _shown(value):
    """Return a text that is equal for two values if they have the same types and contents."""
    if isinstance(value, dict):
        return str(sorted((name, _shown(item)) for name, item in value.items()))
    if isinstance(value, list):
        return str([_shown(item) for item in value])
    if hasattr(value, "summary"):
        names = getattr(value, "__struct_fields__", None) or vars(value)
        return f"{type(value).__name__}{_shown({name: getattr(value, name) for name in names})}"
    return repr(value.normalize() if isinstance(value, Decimal) else value)


def text_of(document, name):
    """Return a document as a file with this name. Raises TypeError for null in TOML, and for a time in YAML."""
    if name.endswith("toml"):
        return tomli_w.dumps(document)
    if name.endswith("json"):
        return json.dumps(document, default=lambda value: value.isoformat())
    try:
        return yaml.safe_dump(document, sort_keys=False)
    except yaml.representer.RepresenterError as error:
        raise TypeError(document) from error


@st.composite
def files(draw):
    """Return a model, the name and the text of a file, whether text can tell its types, and the environment.

    The last item says how the file is imported: the options of each command.
    """
    model = draw(models(draw(st.sampled_from(["msgspec", "pydantic"])), 2, is_root=True))
    document = draw(model.values)
    environment = draw(st.sampled_from([{}, {"SUMMARY": "from outside"}, {"DB__SUMMARY": "from outside"}]))
    name = draw(st.sampled_from(["a.json", "a.toml", "a.yaml"]))
    try:
        text = text_of(document, name)
    except TypeError:
        name, text = "a.json", text_of(document, "a.json")
    is_clear = model.is_clear and ".inf" not in text  # In YAML, that stays text.
    return model.annotation, name, text, is_clear, environment, draw(st.sampled_from(IMPORTS))


def from_file(model, name, text):
    """Return the instance that the libraries build from a file, or None if they refuse it."""
    readers = {"json": json.loads, "toml": tomllib.loads, "yaml": partial(yaml.load, Loader=yaml.CSafeLoader)}
    document = readers[name.rpartition(".")[2]](text)
    try:
        if hasattr(model, "__pydantic_validator__"):
            return model(**document)
        return msgspec.convert(
            document, model, strict=False, dec_hook=lambda kind, given: given if kind is object else kind(given)
        )
    except Exception:
        return None


def from_store(model, name, text, imports):
    """Import a file with each of these lists of options. Return what a mirror reads, and the last messages of the command."""
    node = Node("writer")
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "program", SimpleNamespace(Settings=model))
        patch.setattr(sys, "path", list(sys.path))
        for options in imports:
            words = "import", "-", "--prefix", "p/", "--format", name.rpartition(".")[2], *options
            result, _ = run(node, *words, stdin=text.encode(), is_json=True)
    stored = json.loads(run(node, "export", "--prefix", "p/")[1])
    keys = {key: value.encode() for key, value in stored.items()}
    reader = SettingsReader(model, "p/")
    found = reader.read(keys, keys)
    assert result.exit_code or not reader.warnings or "warning" in result.stderr, f"only the mirror warns: {reader.warnings}"
    return found, result.stderr


def is_same(found, expected):
    return not isinstance(found, InvalidSettings) and _shown(found) == _shown(expected)


def judge(model, name, text, is_clear, environment, imports):
    """Check one file. Return "refused" if its library refuses it, "message" after a message that names a key, or "same"."""
    with mock.patch.dict("os.environ", environment, clear=True):
        if (expected := from_file(model, name, text)) is None:
            return "refused"
        found, messages = from_store(model, name, text, imports)
    if is_same(found, expected):
        assert not is_clear or '"error"' not in messages, f"false alarm: {messages}"
        return "same"
    assert not is_clear, f"the keys give\n{found!r} and not\n{expected!r}\n{messages}"
    if '"error"' in messages:  # Nothing was written.
        assert "'p/" in messages, messages
        return "message"
    assert not isinstance(found, InvalidSettings), f"the check has missed {found!r}"
    for attribute in ATTRIBUTES:
        if _shown(getattr(found, attribute, None)) != _shown(getattr(expected, attribute, None)):
            is_named = any(f"'p/{name}" in messages for name in (attribute, ALIASES.get(attribute, attribute)))
            assert is_named or "line " in messages, f"the keys give, in silence,\n{found!r} and not\n{expected!r}"
    assert messages, f"the keys give, in silence,\n{found!r} and not\n{expected!r}"
    return "message"
