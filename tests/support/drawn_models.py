"""Hypothesis draws models with the options of their libraries. A key must change a mirror as it changes the library's result.

The options come from the signatures of the libraries, so a new one fails `test_each_option_can_be_drawn` until it has values.
The judge does not know which names a model reads. It tries each name that the model could have, and asks the library.
"""

import dataclasses
import inspect
import json
import sys
import warnings
from collections import Counter
from contextlib import suppress
from copy import deepcopy
from datetime import timedelta
from functools import reduce
from itertools import count
from operator import getitem
from random import Random
from types import ModuleType, new_class
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeVar
from unittest import mock

import msgspec
import pydantic
from hypothesis import HealthCheck, given, reject, seed, settings
from hypothesis import strategies as st
from pydantic.alias_generators import to_camel, to_pascal
from pydantic_settings import BaseSettings

from hraft import InvalidSettings
from hraft.cli.importing.key_files.formats import read_keys
from hraft.client.mirrors.settings import SettingsReader
from tests.support.mirrored_store import PREFIX, WITH_MODEL, MirroredStore

T = TypeVar("T")
BOTH = (True, False)
ATTRIBUTES = ("host", "page_size", "db")
_STORED_SHARE = 0.1
_UNKNOWN = "unheard"
_numbers = count()
_MODULE = sys.modules.setdefault("drawn_classes", ModuleType("drawn_classes"))


def _parameters(function, *but):
    return [name for name in inspect.signature(function).parameters if name not in but]


#: The options of each library. Names, defaults and tags are drawn with the field, because the document depends on them.
SIGNATURES = {
    "Field": _parameters(pydantic.Field, "default", "default_factory", "discriminator", "extra"),
    "ConfigDict": list(pydantic.ConfigDict.__annotations__),
    "dataclasses.field": _parameters(dataclasses.field, "default", "default_factory"),
    "msgspec.field": _parameters(msgspec.field, "default", "default_factory"),
    "dataclass": _parameters(dataclasses.dataclass, "cls", "kw_only"),
    "Struct": _parameters(msgspec.defstruct, "name", "fields", "bases", "module", "namespace", "tag", "tag_field", "kw_only"),
}
#: The values of each option. A function makes one from the name of the attribute.
VALUES = {
    **dict.fromkeys(("alias", "serialization_alias", "name"), (lambda name: f"{name}-alias", str.upper)),
    "validation_alias": (
        lambda name: f"{name}-alias",
        lambda name: pydantic.AliasChoices(f"{name}-alias", name.upper()),
        lambda name: pydantic.AliasPath("outer", name),
        lambda name: pydantic.AliasChoices(f"{name}-alias", pydantic.AliasPath("outer", name)),
    ),
    "alias_generator": (lambda _: to_camel, lambda _: pydantic.AliasGenerator(validation_alias=to_pascal)),
    "rename": ("upper", "camel", "pascal", "kebab"),
    "alias_priority": (1, 2),
    "extra": ("allow", "ignore", "forbid"),
    "union_mode": ("smart", "left_to_right"),
    "revalidate_instances": ("always", "never", "subclass-instances"),
    **dict.fromkeys(("title", "description", "doc"), ("words",)),
    **dict.fromkeys(("field_title_generator", "model_title_generator", "exclude_if"), (lambda _: lambda *_: "words",)),
    **dict.fromkeys(("json_schema_extra", "metadata", "plugin_settings", "json_encoders"), ({},)),
    **dict.fromkeys(("ignored_types", "protected_namespaces"), ((),)),
    **dict.fromkeys(("gt", "ge", "min_length", "str_min_length"), (0,)),
    **dict.fromkeys(("lt", "le", "max_length", "str_max_length", "max_digits", "decimal_places"), (99,)),
    "multiple_of": (1,),
    "pattern": (".*",),
    "examples": ([],),
    "schema_generator": (None,),
    "experimental_defer_build_mode": (("model",),),
    **dict.fromkeys(("ser_json_timedelta", "ser_json_temporal"), ("iso8601",)),
    **dict.fromkeys(("ser_json_bytes", "val_json_bytes"), ("utf8", "base64")),
    "val_temporal_unit": ("seconds", "milliseconds"),
    "ser_json_inf_nan": ("null", "strings"),
    "json_schema_mode_override": ("validation",),
    "regex_engine": ("rust-regex", "python-re"),
    **dict.fromkeys(
        """exclude deprecated frozen validate_default repr init init_var kw_only strict coerce_numbers_to_str allow_inf_nan
        fail_fast str_to_lower str_to_upper str_strip_whitespace populate_by_name use_enum_values validate_assignment
        arbitrary_types_allowed from_attributes loc_by_alias validate_return hide_input_in_errors defer_build
        json_schema_serialization_defaults_required validation_error_cause use_attribute_docstrings cache_strings
        validate_by_alias validate_by_name serialize_by_alias url_preserve_empty_path polymorphic_serialization hash compare eq
        order unsafe_hash match_args slots weakref_slot omit_defaults forbid_unknown_fields repr_omit_defaults array_like gc
        weakref dict cache_hash""".split(),  # noqa: SIM905
        BOTH,
    ),
}
#: These are drawn more often, because they decide about names.
_FREQUENT = ("init", "alias", "validation_alias", "extra", "alias_generator", "populate_by_name", "forbid_unknown_fields")


class Kind(NamedTuple):
    """An annotation, a factory of its default, and what a file may have for it. A model has `fields` and `members` instead."""

    annotation: Any
    factory: Any
    values: tuple = ()
    #: The kind of each attribute, for each model of a union.
    members: tuple = ()
    is_mapping: bool = False


SCALARS = (
    Kind(str, lambda: "default", ("rotated", " 5", "true", "123456")),
    Kind(int, lambda: 1, (7,)),
    Kind(bool, lambda: True, (False,)),
    Kind(float | None, lambda: 1.0, (None, 2.5)),
    Kind(list[str], list, (["a", "b"],)),
    Kind(dict[str, int], dict, ({"a": 2, "b": 1, "c": 3},)),
    Kind(timedelta, timedelta, (30,)),
)
#: The results of these validators depend on the type of their input.
SENSITIVE = (
    Kind(Annotated[int, pydantic.BeforeValidator(lambda mode: int(mode, 8) if isinstance(mode, str) else mode)], int, (7, "640")),
    Kind(
        Annotated[float, pydantic.BeforeValidator(lambda part: part / 100 if isinstance(part, int) else part)], float, (0.5, 50)
    ),
)


def _options(draw, signature, attribute=""):
    names = SIGNATURES[signature]
    frequent = [name for name in names if name in _FREQUENT] or names
    chosen = draw(st.lists(st.sampled_from(frequent) | st.sampled_from(names), max_size=3, unique=True))
    values = {name: draw(st.sampled_from(VALUES[name])) for name in chosen}
    return {name: value(attribute) if callable(value) else value for name, value in values.items()}


def _renamed(data):
    """What a program does after it has renamed its fields. It changes its argument, as most do."""
    if isinstance(data, dict):
        for name in ATTRIBUTES:
            if f"old_{name}" in data:
                data.setdefault(name, data.pop(f"old_{name}"))
    return data


def _init(self, **data):
    pydantic.BaseModel.__init__(self, **_renamed(data))


_FIELD_VALIDATORS = (
    pydantic.BeforeValidator(_renamed),
    pydantic.AfterValidator(lambda value: value),
    pydantic.WrapValidator(lambda value, handler: handler(_renamed(value))),
)
_MODEL_VALIDATORS = (
    lambda: {"before": pydantic.model_validator(mode="before")(classmethod(lambda _, data: _renamed(data)))},
    lambda: {"wrap": pydantic.model_validator(mode="wrap")(classmethod(lambda _, data, handler: handler(_renamed(data))))},
    lambda: {"after": pydantic.model_validator(mode="after")(lambda self: self)},
)


def _kind(draw, is_pydantic, depth):
    forms = ["scalar", "scalar", "model", "model", "mapping", "optional", "union", *["root", "plain"] * is_pydantic]
    form = draw(st.sampled_from(forms)) if depth else "scalar"
    if form == "scalar":
        return draw(st.sampled_from(SCALARS * 3 + SENSITIVE * is_pydantic))
    if form == "plain":  # The annotation says text, and the validator takes a table.
        return Kind(
            Annotated[str, pydantic.PlainValidator(lambda table: json.dumps(table, sort_keys=True))],
            lambda: "default",
            ({"a": {"b": 2}},),
        )
    if form == "union":
        is_tagged = not is_pydantic or draw(st.booleans())
        one, two = (_model(draw, is_pydantic, depth - 1, tag=tag if is_tagged else None) for tag in ("one", "two"))
        union = one.annotation | two.annotation
        if is_tagged and is_pydantic and draw(st.booleans()):
            union = Annotated[union, pydantic.Field(discriminator="type")]
        return Kind(union | None, lambda: None, members=one.members + two.members)
    model = _model(draw, is_pydantic, depth - 1)
    if form == "mapping":
        return Kind(dict[str, model.annotation], dict, members=model.members, is_mapping=True)
    if form == "root":
        return Kind(pydantic.RootModel[dict[str, model.annotation]] | None, lambda: None, members=model.members, is_mapping=True)
    return model._replace(annotation=model.annotation | None) if form == "optional" else model


def _model(draw, is_pydantic, depth, tag=None, is_top=False):
    forms = ["BaseModel", "BaseModel", "pydantic dataclass", *(["BaseSettings"] * 2 if is_top else ["dataclass"])]
    form = draw(st.sampled_from(forms if is_pydantic else ["Struct"] if tag else ["Struct", "dataclass"]))
    attributes = draw(st.lists(st.sampled_from(ATTRIBUTES), min_size=1, max_size=2, unique=True))
    kinds = {name: _kind(draw, is_pydantic, depth) for name in attributes}
    makers = {"Field": pydantic.Field, "dataclasses.field": dataclasses.field, "msgspec.field": msgspec.field}
    signatures = ["msgspec.field"] if form == "Struct" else ["dataclasses.field", *["Field"] * 3 * is_pydantic]
    fields = {}
    for name, kind in kinds.items():
        signature = draw(st.sampled_from(signatures))
        options = _options(draw, signature, name)
        if draw(st.integers(0, 4)) < 4:
            options |= {"default": kind.factory()} if kind in SCALARS[:4] else {"default_factory": kind.factory}
        annotation = kind.annotation
        if is_pydantic and draw(st.integers(0, 3)) == 3:
            annotation = Annotated[annotation, draw(st.sampled_from(_FIELD_VALIDATORS))]
        fields[name] = annotation, makers[signature](**options)
    if tag and is_pydantic:
        fields["type"] = Literal[tag], pydantic.Field(init=draw(st.booleans()) or "dataclass" in form)
    namespace = {}
    if is_pydantic and draw(st.booleans()):
        namespace |= draw(st.sampled_from([*_MODEL_VALIDATORS, *[lambda: {"__init__": _init}] * (form == "BaseModel")]))()
    options = _options(draw, "ConfigDict" if is_pydantic else form)
    shape = draw(st.sampled_from(["simple", "inherited", "inherited generic", *["generic"] * (not is_top)]))
    if shape == "inherited generic" and is_pydantic and "dataclass" in form:
        shape = "inherited"  # pydantic would take that field for Any, whose type keys cannot tell.
    argument = fields[attributes[0]][0]
    if "generic" in shape:
        fields[attributes[0]] = T, fields[attributes[0]][1]
    model = _define(form, is_pydantic, (Generic[T],) * ("generic" in shape), fields, namespace, options, tag)
    model = model[argument] if "generic" in shape else model
    if "inherited" in shape:
        model = _define(form, is_pydantic, (model,), {}, {}, options, tag)
    member = {**kinds, **({"type": tag} if tag else {})}
    return Kind(model, lambda: None, members=(member,))


def _define(form, is_pydantic, bases, fields, namespace, options, tag):
    namespace = namespace | {name: field for name, (_, field) in fields.items()}
    namespace |= {"__annotations__": {name: each for name, (each, _) in fields.items()}, "__module__": _MODULE.__name__}
    base = {"BaseModel": pydantic.BaseModel, "BaseSettings": BaseSettings, "Struct": msgspec.Struct}.get(form)
    keywords = {**options, "kw_only": True, "tag": tag} if form == "Struct" else options if base else {}
    bases = (base, *bases) if base and fields else bases
    made = new_class(f"Model{next(_numbers)}", bases, keywords, lambda body: body.update(namespace))
    if form == "pydantic dataclass":
        return pydantic.dataclasses.dataclass(made, config=options, kw_only=True)
    if form == "dataclass" and is_pydantic:
        return pydantic.with_config(options)(dataclasses.dataclass(made, kw_only=True))
    return dataclasses.dataclass(made, kw_only=True, **options) if form == "dataclass" else made


@st.composite
def models(draw):
    """Return a model as a `Kind`, and whether it belongs to pydantic."""
    is_pydantic = draw(st.integers(0, 3)) < 3
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        try:
            kind = _model(draw, is_pydantic, draw(st.integers(0, 2)), is_top=True)
            if not is_pydantic:
                msgspec.json.Decoder(kind.annotation)
        except TypeError, ValueError, RuntimeError:  # The library does not allow these options together.
            reject()
    return kind, is_pydantic


# --- the judge --------------------------------------------------------------------------------------


def _names(attribute):
    spellings = (attribute, f"{attribute}-alias", attribute.upper(), to_camel(attribute), to_pascal(attribute))
    return [
        *((name,) for name in dict.fromkeys((*spellings, attribute.replace("_", "-"), f"old_{attribute}"))),
        ("outer", attribute),
    ]


def _nested(path, value):
    return {path[0]: _nested(path[1:], value)} if path else value


def _merged(one, other):
    if not (isinstance(one, dict) and isinstance(other, dict)):
        return other
    return one | {name: _merged(one.get(name), value) for name, value in other.items()}


def _example(kind):
    """Return a value with something for each field, under its attribute. The library may refuse it."""
    if not kind.members:
        return kind.factory() or kind.values[0]
    if kind.is_mapping:
        return {"first": _example(kind._replace(is_mapping=False))}
    return {name: each if isinstance(each, str) else _example(each) for name, each in kind.members[0].items()}


def _documents(kind, is_read):
    """Return pairs of documents for a model that differ in one field, with the place of that field.

    `is_read` tells whether the library's result depends on what is at a place, so that nothing is tried below the others.
    """
    for member in kind.members:
        tag = {"type": member["type"]} if "type" in member else {}
        full = _example(Kind(None, None, members=(member,)))
        for attribute, inner in member.items():
            if isinstance(inner, str):
                continue
            rest = {name: value for name, value in full.items() if name != attribute}
            for base in [tag, rest] if rest != tag else [tag]:
                for path in _names(attribute):
                    for value in inner.values:
                        yield base, _merged(base, _nested(path, value)), path
                    start = (*path, "entry") if inner.is_mapping else path

                    def placed(part, base=base, start=start):
                        return _merged(base, _nested(start, part))

                    if inner.members and is_read(base, placed("no table")):
                        for before, after, place in _documents(inner, lambda a, b, placed=placed: is_read(placed(a), placed(b))):
                            yield placed(before), placed(after), (*start, *place)


def _shown(value):
    """Return the types, contents and order of the fields. Extra values are left out, because their keys have no type."""
    kind = type(value)
    if isinstance(value, dict):
        return kind, [(name, _shown(item)) for name, item in value.items()]
    if isinstance(value, pydantic.BaseModel):
        names = list(kind.model_fields)
    elif dataclasses.is_dataclass(value):
        names = [field.name for field in dataclasses.fields(value)]
    else:
        names = getattr(value, "__struct_fields__", None)
    return repr(value) if names is None else (kind, {name: _shown(getattr(value, name, None)) for name in names})


def _contains(value, text):
    """Return whether any part of an instance has this text, including its extra values."""
    if isinstance(value, dict):
        return any(_contains(part, text) for entry in value.items() for part in entry)
    if not isinstance(_shown(value), tuple):
        return text in repr(value)
    fields = {name: getattr(value, name, None) for name in _shown(value)[1]}
    return _contains(fields | getattr(value, "__dict__", {}) | (getattr(value, "model_extra", None) or {}), text)


def _mirrored(model, document):
    """Write the keys of a document in a random order. Return the value or the error of a new mirror, and its log.

    A mirror that has followed the writes must have the same value. A model gets dozens of documents, and a store takes ten
    times as long as a conversion. So most documents go directly to the reader of a mirror.
    """
    text = json.dumps(document)
    keys = list(read_keys(text.encode(), "a.json", None, id).items())
    chance = Random(text)
    chance.shuffle(keys)
    if chance.random() > _STORED_SHARE:
        reader, values = SettingsReader(model, PREFIX), {name.decode(): bytes(value) for name, value in keys}
        return reader.read(values, list(values)), " ".join(reader.warnings)
    with MirroredStore() as store:
        running = None
        with suppress(InvalidSettings):  # The model has required fields.
            running = store.mirror(model)
        for name, value in keys:
            store.put(name.decode(), value)
        earlier_count = len(store.log)
        found = store.new_value(model)
        if running is not None and not isinstance(found, InvalidSettings):
            assert _shown(found) == _shown(running.value), f"a running mirror differs from a new one for {keys}"
        return found, " ".join(store.log[earlier_count:])


def _imported(model, document):
    """Return the value of a mirror after `import --model`, or None after a refusal, and the messages of the command."""
    with MirroredStore() as store:
        outcome = store.imports(json.dumps(document), "json", *WITH_MODEL, model=model)
        return None if outcome.exit_code else _shown(store.new_value(model)), outcome.messages


class _Library:
    """Converts documents with the library of a model. A result is what `_shown` returns, or None after a refusal."""

    def __init__(self, model, is_pydantic):
        self.model, self._is_pydantic = model, is_pydantic
        self._results = {}

    def result(self, document):
        if (text := json.dumps(document)) not in self._results:
            self._results[text] = None
            with suppress(Exception):
                self._results[text] = _shown(self._convert(deepcopy(document)))
        return self._results[text]

    def _convert(self, document):
        if not self._is_pydantic:
            return msgspec.convert(document, self.model, strict=False)
        if issubclass(self.model, pydantic.BaseModel):
            return self.model(**document)
        return self.model.__pydantic_validator__.validate_python(document)

    def gives(self, document, found):
        """Return whether a value is right for a document."""
        if isinstance(found, InvalidSettings):
            return False
        if _shown(found) == self.result(document):
            return True
        with suppress(Exception):  # Keys are text, so a mirror is never strict. That can change the model of a union.
            return _shown(found) == _shown(self.model.__pydantic_validator__.validate_python(deepcopy(document), strict=False))
        return False


def _is_in_mapping(library, document, place):
    """Return whether the library also reads the value at `place` under a new name. A union may choose a mapping there."""
    copied = _merged(document, _nested((*place[:-1], _UNKNOWN), reduce(getitem, place, document)))
    return library.result(copied) not in (None, library.result(document))


def _check_unknown_key(library, document, place):
    """Check that an unknown key beside `place` changes nothing, even for a model that forbids it, unless the library reads it."""
    more = _merged(document, _nested((*place[:-1], _UNKNOWN), "of"))
    found, log = _mirrored(library.model, more)
    if isinstance(found, InvalidSettings) and library.result(more) is None and _is_in_mapping(library, document, place):
        return  # The key is an entry with an invalid value.
    assert library.gives(document, found) or library.gives(more, found), f"the unknown key in {more} gives {_shown(found)}"
    is_logged = _UNKNOWN in log or "the folder" in log
    is_read = library.result(more) != library.result(document) or _contains(found, _UNKNOWN)
    assert is_logged or is_read, f"the unknown key in {more} is neither read nor logged"


def may_be_export(document):
    """Return whether a document has only strings. Such a file must be imported, even if a key then gives another value."""
    if isinstance(document, dict):
        return all(map(may_be_export, document.values()))
    return isinstance(document, str)


def _is_unreadable_duration(library, document, place, found):
    """Return whether the library drops a text that only a mirror reads as a duration. A union may choose another model then."""
    text = reduce(getitem, place, document)
    if not (isinstance(text, str) and text.strip().isdigit()):
        return False
    with_nonsense, with_number = (_merged(document, _nested(place, value)) for value in ("nonsense", int(text)))
    return library.result(document) == library.result(with_nonsense) and found == library.result(with_number)


def _check_import(library, before, document, place):
    """Check a document whose plain keys give another value. It differs from `before` at `place`.

    Return "same", "named" or "dropped".
    """
    found, messages = _imported(library.model, document)
    if found == library.result(document):  # The import has stored a table as JSON.
        return "same"
    assert found is None or may_be_export(document), f"{document} gives another value after an import: {messages}"
    if "would choose a model of the union" in messages:  # The library itself would drop the key that this names.
        return "dropped"
    if found is not None and _is_unreadable_duration(library, document, place, found):
        return "dropped"
    if f"'{PREFIX}{'/'.join(place)}" not in messages:  # The rest of the document must then be the cause.
        assert _imported(library.model, before)[1], f"{document} gives another value, and no message names {place}: {messages}"
    return "named"


def judge(kind, is_pydantic):
    """Set each field in turn. Count the keys that give the "same" value as the library, and the others, which are "named"."""
    library, outcomes = _Library(kind.annotation, is_pydantic), Counter()
    with mock.patch.dict("os.environ", {}, clear=True), warnings.catch_warnings():
        warnings.simplefilter("ignore")
        for before, after, place in _documents(kind, lambda one, other: library.result(one) != library.result(other)):
            if library.result(after) in (None, library.result(before)):
                continue
            if library.gives(after, _mirrored(library.model, after)[0]):
                outcomes["same"] += 1
                _check_unknown_key(library, after, place)
            else:
                outcomes[_check_import(library, before, after, place)] += 1
    return outcomes


def check_models(models_count, number=None):
    """Check this many models, which are drawn with the seed `number`. Return the counts of `judge` for all of them."""
    outcomes = Counter()

    @settings(max_examples=models_count, suppress_health_check=list(HealthCheck))
    @given(models())
    def check(model):
        outcomes.update(judge(*model))

    if number is not None:
        check = seed(number)(check)
    check()
    assert models_count < outcomes["same"]
    # A message must remain the exception. Most are about names that no model of a union has, whose share depends on the seed.
    assert outcomes["named"] + outcomes["dropped"] < outcomes["same"] / 4, outcomes
    return outcomes
