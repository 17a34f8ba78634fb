"""`SettingsReader`: turns the keys of a mirror into an instance of a model.

The annotations of the model say how to read each value: `on` is a truth value for one field, and text for another. This module
builds a document from them, and msgspec or pydantic check and convert it.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Generic, Literal, NamedTuple, TypeVar, Union, get_args, get_origin, get_type_hints

import msgspec

from hraft.client.errors import InvalidSettings
from hraft.client.forks import delaying_forks
from hraft.client.results import KeyValue

Model = TypeVar("Model")

_TRUTH_VALUES = {
    **dict.fromkeys(("true", "on", "yes", "1", "y", "t"), True),
    **dict.fromkeys(("false", "off", "no", "0", "n", "f"), False),
}
_MISSING = object()


class SettingsReader(Generic[Model]):
    """Reads the keys with a prefix as `model`. Raises TypeError unless that is a dataclass, a Struct or a pydantic model."""

    def __init__(self, model: type[Model], prefix: str) -> None:
        if not _is_model(model):
            raise TypeError(f"a model must be a dataclass, a msgspec.Struct or a pydantic model, and not {model!r:.80}")
        self.model = model
        _fields(model)  # Raises TypeError for fields that no key can fill.
        self._prefix = prefix
        self._convert: Callable[[object], Model]
        if _is_pydantic(model):
            self._convert = partial(_validated, model)
        else:
            msgspec.json.Decoder(model, dec_hook=_construct)  # Raises TypeError for annotations that it does not support.
            self._convert = partial(msgspec.convert, type=model, strict=False, str_keys=True, dec_hook=_construct)

    def read(self, pairs: Mapping[str, KeyValue], changed: Collection[str]) -> Model | InvalidSettings:
        """Return the instance, or why there is none. `changed` are the names that are suspect if the reason names no field."""
        values = {name: pair.value for name, pair in pairs.items()}
        with delaying_forks():  # The checks of a model may import modules, and raise anything.
            try:
                return self._convert(_below(self.model, values))
            except Exception as error:
                path, reason, is_own = _explained(error)
        if is_own:
            reason = _without_values(reason, values)
        return InvalidSettings(tuple(self._prefix + name for name in _suspects(path, reason, values, changed)), reason)


# --- models -----------------------------------------------------------------------------------------


class _Field(NamedTuple):
    #: What it may be called in documents. The first name is the usual one.
    names: tuple[str, ...]
    annotation: Any
    is_required: bool
    #: The name of its attribute.
    attribute: str
    #: Returns its default.
    default: Callable[[], object] = NoneType


def _is_pydantic(kind: Any) -> bool:
    return hasattr(kind, "__pydantic_validator__")


def _is_model(kind: Any) -> bool:
    return _is_class(kind, object) and (_is_pydantic(kind) or dataclasses.is_dataclass(kind) or issubclass(kind, msgspec.Struct))


def _is_class(kind: Any, base: Any) -> bool:
    return isinstance(kind, type) and get_origin(kind) is None and issubclass(kind, base)


def _is_container(kind: Any) -> bool:
    return _is_model(kind) or _is_class(get_origin(kind) or kind, Mapping)


def _fields(model: Any) -> list[_Field]:
    """Return the fields of a model or a TypedDict."""
    if _is_pydantic(model):
        if not getattr(model, "__pydantic_complete__", True) and hasattr(model, "model_rebuild"):
            model.model_rebuild()  # It names a class that is defined after it.
        fields = getattr(model, "model_fields", None) or getattr(model, "__pydantic_fields__", {})
        return [_pydantic_field(name, info) for name, info in fields.items()]
    if issubclass(model, msgspec.Struct):
        return [
            _Field((each.encode_name,), each.type, each.required, each.name, _default_of(each))
            for each in msgspec.structs.fields(model)
        ]
    annotations = get_type_hints(model)
    if not dataclasses.is_dataclass(model):
        return [_Field((name,), annotation, False, name) for name, annotation in annotations.items()]
    none = dataclasses.MISSING
    return [
        _Field((each.name,), annotations[each.name], each.default is each.default_factory is none, each.name, _default_of(each))
        for each in dataclasses.fields(model)
        if each.init
    ]


def _pydantic_field(name: str, info: Any) -> _Field:
    aliases = getattr(info.validation_alias, "choices", [info.validation_alias or info.alias or name])
    if not all(isinstance(alias, str) for alias in aliases):
        raise TypeError(f"the field {name} has an AliasPath, which a mirror cannot fill; use a nested model")
    is_text = any(type(each).__name__ == "Json" for each in info.metadata)  # pydantic wants to parse it.
    names = tuple(dict.fromkeys((*aliases, name)))  # pydantic knows which of them it accepts.
    return _Field(names, str if is_text else info.annotation, info.is_required(), name, _default_of(info))


def _default_of(field: Any) -> Callable[[], object]:
    def default() -> object:
        with suppress(TypeError):  # There is no factory, or one of pydantic that needs the other fields.
            return field.default_factory()
        return field.default

    return default


def _is_tagged_as(model: Any, values: Mapping[str, bytes]) -> bool:
    """Return whether the values name this model among those of a union."""
    config = getattr(model, "__struct_config__", None)
    if config is not None and config.tag is not None:
        return bool(_parsed([Literal[config.tag]], values.get(config.tag_field, b"")) == config.tag)
    fields = [field for field in _fields(model) if _choices(field.annotation)]
    tags = [(name, field.annotation) for field in fields for name in field.names if name in values]
    return bool(tags) and all(_parsed([kind], values[name]) in _choices(kind) for name, kind in tags)


def _alternatives(annotation: Any) -> list[Any]:
    """Return the types that an annotation allows, without constraints and aliases."""
    origin = get_origin(annotation)
    if origin in (Annotated, Final):
        return _alternatives(get_args(annotation)[0])
    if origin in (Union, UnionType):
        return [kind for each in get_args(annotation) for kind in _alternatives(each)]
    if getattr(annotation, "__pydantic_root_model__", False):
        return _alternatives(annotation.model_fields["root"].annotation)
    named = getattr(annotation, "__supertype__", None) or getattr(annotation, "__value__", None)  # NewType, `type X = ...`
    return [annotation] if named is None else _alternatives(named)


def _construct(kind: Any, given: object) -> object:
    """Create what msgspec does not know, such as a Path or an IPv4Address."""
    if _is_class(kind, object) and isinstance(given, kind):  # From a default.
        return given
    return _validated(kind, given) if _is_pydantic(kind) else kind(given)


def _validated(model: Any, document: object) -> Any:
    """Convert with pydantic. Values are text, so even a strict model has to convert them."""
    return model.__pydantic_validator__.validate_python(document, strict=False)


# --- documents --------------------------------------------------------------------------------------


def _document(kinds: Sequence[Any], name: str, values: Mapping[str, bytes], default: Callable[[], object] = NoneType) -> object:
    """Return the document of a field: its own key, and for models and mappings the keys below it, which take precedence."""
    own = _parsed(kinds, values[name]) if name in values else _MISSING
    containers = [kind for kind in kinds if _is_container(kind)]
    if not containers:
        return own
    folder = f"{name}/"
    below = {key[len(folder) :]: value for key, value in values.items() if key.startswith(folder) and not key.endswith("/")}
    if not below or not (own is _MISSING or own is None or isinstance(own, dict)):
        return own
    tagged = (kind for kind in containers if _is_model(kind) and _is_tagged_as(kind, below))
    base = default() if own is _MISSING else None
    container = next(tagged, type(base) if type(base) in containers else containers[0])
    if isinstance(own, dict):
        return {**own, **_below(container, below)}
    return _below(container, below, base if _is_model(container) and isinstance(base, container) else None)


def _below(container: Any, values: Mapping[str, bytes], base: object = None) -> dict[str, object]:
    """Return the document of a model or a mapping from the values below it. Fields without keys are those of the model `base`."""
    [container, *_] = _alternatives(container)
    if not _is_model(container) and not hasattr(container, "__total__"):
        item_kinds = _alternatives(get_args(container)[-1]) if get_args(container) else [Any]
        is_nested = any(map(_is_container, item_kinds))
        groups: dict[str, dict[str, bytes]] = {}
        for key, value in values.items():
            groups.setdefault(key.partition("/")[0] if is_nested else key, {})[key] = value
        found = {key: _document(item_kinds, key, group) for key, group in groups.items()}
        return {key: item for key, item in found.items() if key and item is not _MISSING}
    document: dict[str, object] = {}
    if (config := getattr(container, "__struct_config__", None)) is not None and config.tag is not None:
        document[config.tag_field] = _parsed([Literal[config.tag]], values.get(config.tag_field, str(config.tag).encode()))
    for field in _fields(container):
        kinds = _alternatives(field.annotation)
        default = field.default if base is None else partial(getattr, base, field.attribute)
        found = {name: item for name in field.names if (item := _document(kinds, name, values, default)) is not _MISSING}
        if not found and base is not None:
            found = {field.names[0]: default()}
        elif not found and field.is_required and len(kinds) == 1 and _is_model(kinds[0]):
            found = {field.names[0]: _below(kinds[0], {})}
        document.update(found)
    return document


def _parsed(kinds: Sequence[Any], value: bytes) -> object:
    """Return a value as people type it. What cannot be read stays text, for the library to accept or to explain."""
    if any(_is_class(kind, bytes | bytearray) for kind in kinds):
        return value
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return value
    if NoneType in kinds and text == "null":  # As `hraft import` stores it.
        return None
    if any(kind in (str, Any, object) or getattr(kind, "__name__", "") == "SecretStr" for kind in kinds):
        return text
    text = text.lstrip("\ufeff").strip()
    choices = [choice for kind in kinds for choice in _choices(kind)]
    if text in choices:
        return text
    if NoneType in kinds and text.lower() in ("", "null", "none"):
        return None
    kinds = [*kinds, *map(type, choices)]
    for number in (int, float):
        if number in kinds:
            with suppress(ValueError):
                return number(text)
    if bool in kinds and text.lower() in _TRUTH_VALUES:
        return _TRUTH_VALUES[text.lower()]
    if text.startswith(("[", "{")):
        with suppress(msgspec.MsgspecError, ValueError, RecursionError):
            return msgspec.json.decode(text)
    return text


def _choices(kind: Any) -> Sequence[object]:
    if _is_class(kind, Enum):
        return [member.value for member in kind]
    return get_args(kind) if get_origin(kind) is Literal else ()


# --- errors -----------------------------------------------------------------------------------------

_IS_MISSING = "it is missing, and has no default"
#: What the libraries say about a type, in the words of somebody who types values.
_EXPECTED = {
    "bool": "expected on or off (or true, false, yes, no, 1, 0)",
    "int": "expected a whole number",
    "float": "expected a number",
    "array": 'expected a list in JSON, such as ["a", "b"]',
    "object": 'expected an object in JSON, such as {"a": 1}',
}


def _explained(error: BaseException) -> tuple[list[str], str, bool]:
    """Return the path of the wrong field, the reason, and whether the reason may contain values."""
    if type(error).__module__.startswith("pydantic") and hasattr(error, "errors"):
        first = error.errors()[0]
        reason = _IS_MISSING if first["type"] == "missing" else first["msg"]
        is_own = not reason.startswith(("Input should", "String should", "Value should", _IS_MISSING))
        return [str(part) for part in first["loc"]], reason, is_own
    if not isinstance(error, msgspec.ValidationError):
        return [], f"{type(error).__name__}: {error}", True
    reason, _, place = str(error).partition(" - at `")
    path = re.findall(r"\.([^.\[`]+)", place.rpartition("$")[2].partition("[")[0])
    if error.__cause__ is not None:
        inner_path, reason, _ = _explained(error.__cause__) if hasattr(error.__cause__, "errors") else ([], reason, True)
        return [*path, *inner_path], reason, True
    if missing := re.fullmatch(r"Object missing required field `(.*)`", reason):
        return [*path, missing[1]], _IS_MISSING, False
    if expected := re.fullmatch(r"Expected `(\w+)( \| null)?`, got `\w+`", reason):
        return path, _EXPECTED.get(expected[1], reason), False
    if reason.startswith("Invalid enum value"):
        return path, "expected one of the values that the model lists", False
    return path, reason, not reason.startswith("Expected `")


def _without_values(reason: str, values: Mapping[str, bytes]) -> str:
    """Remove what may be a secret from a message of the program or a library: quotations, and the values themselves."""
    texts = {text for value in values.values() for text in _texts(value) if text and text.lower() in reason.lower()}
    for text in sorted(texts, key=len, reverse=True):
        reason = re.sub(rf"(?<!\w){re.escape(text)}(?!\w)", "...", reason, flags=re.IGNORECASE)
    return " ".join(re.sub(r"""(?<!\w)b?(['"]).*?\1(?!\w)""", "...", reason, flags=re.DOTALL).split())


def _texts(value: bytes) -> Iterator[str]:
    """Return a value, and the texts and numbers in it if it is JSON."""
    yield value.decode("utf-8", "replace").strip()
    with suppress(msgspec.MsgspecError, ValueError, RecursionError):
        parts = [msgspec.json.decode(value)]
        for part in parts:
            if isinstance(part, dict | list):
                parts += part.values() if isinstance(part, dict) else part
            else:
                yield str(part).strip()


def _suspects(path: list[str], reason: str, values: Mapping[str, bytes], changed: Collection[str]) -> list[str]:
    """Return the names of the keys that an error at this path is about."""
    for length in range(len(path), 0, -1):
        if (name := "/".join(path[:length])) in values:
            return [name]
    folder = "".join(f"{part}/" for part in path)
    below = [] if reason == _IS_MISSING else sorted(name for name in changed if name.startswith(folder))
    return below or ["/".join(path)]
