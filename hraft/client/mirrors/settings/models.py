"""The fields of dataclasses, Structs and pydantic models, and the calls of their libraries. pydantic is never imported here."""

from __future__ import annotations

import dataclasses
import inspect
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from itertools import takewhile
from types import UnionType
from typing import Annotated, Any, Final, NamedTuple, TypedDict, TypeVar, Union, get_args, get_origin, get_type_hints

import msgspec

#: A field without a value, or without a default.
MISSING: Any = object()
_MODELS_COUNT = 1024

AliasPath = tuple[str | int, ...]


class Field(NamedTuple):
    """A field that documents can fill."""

    #: What it may be called in documents. The first name is the usual one. A field that has only `paths` has no name.
    names: tuple[str, ...]
    annotation: Any
    is_required: bool
    attribute: str
    default: object = MISSING
    default_factory: Callable[..., object] | None = None
    #: For each `AliasPath` of the field, the names and list indexes that lead to its value.
    paths: tuple[AliasPath, ...] = ()
    #: For a field of pydantic, its names and its paths in the order in which pydantic tries them.
    lookups: tuple[AliasPath, ...] = ()

    @property
    def key(self) -> str:
        """The usual name of the field's key, without the folder of its model."""
        return self.names[0] if self.names else key_of(self.paths[0])


def names_of(path: AliasPath) -> tuple[str, ...]:
    """Return an alias path up to its first list index. A list is stored in one key, so its items have no keys."""
    return tuple(map(str, takewhile(lambda part: isinstance(part, str), path)))


def key_of(path: AliasPath) -> str:
    return "/".join(names_of(path))


def is_class(kind: Any, base: Any) -> bool:
    return isinstance(kind, type) and get_origin(kind) is None and issubclass(kind, base)


def is_pydantic(kind: Any) -> bool:
    return hasattr(kind, "__pydantic_validator__")


def is_settings(kind: Any) -> bool:
    """Return whether this is a `BaseSettings` of pydantic."""
    return is_class(kind, getattr(sys.modules.get("pydantic_settings"), "BaseSettings", ()))


def class_of(kind: Any) -> Any:
    """Return the class of a generic model without its arguments: Box for Box[int]."""
    return get_origin(kind) or kind


def is_model(kind: Any) -> bool:
    kind = class_of(kind)
    return is_class(kind, object) and (is_pydantic(kind) or dataclasses.is_dataclass(kind) or issubclass(kind, msgspec.Struct))


def has_fields(kind: Any) -> bool:
    """Return whether this is a model or a TypedDict."""
    return is_model(kind) or (is_class(class_of(kind), dict) and hasattr(class_of(kind), "__total__"))


def is_container(kind: Any) -> bool:
    """Return whether this is a model or a mapping, which can have keys below its own."""
    return is_model(kind) or is_class(get_origin(kind) or kind, Mapping)


def item_annotation(mapping: Any) -> Any:
    """Return the annotation of the values of a mapping."""
    arguments = get_args(mapping)
    return arguments[1] if len(arguments) == 2 else int if arguments else Any  # A Counter has one.


def pydantic_config(model: Any) -> Mapping[str, Any]:
    return getattr(model, "model_config", None) or getattr(class_of(model), "__pydantic_config__", None) or {}


def alternatives(annotation: Any) -> list[Any]:
    """Return the types that an annotation allows, without constraints, aliases and wrappers."""
    origin = get_origin(annotation)
    if origin in (Annotated, Final) or getattr(origin, "_name", None) in ("Required", "NotRequired", "ReadOnly"):
        return alternatives(get_args(annotation)[0])
    if origin in (Union, UnionType):
        return [kind for each in get_args(annotation) for kind in alternatives(each)]
    if getattr(annotation, "__pydantic_root_model__", False):
        return alternatives(annotation.model_fields["root"].annotation)
    for each in (annotation, *getattr(annotation, "__orig_bases__", ())):
        if (wrapper := get_origin(each)) is not None and wrapper is getattr(sys.modules.get("pydantic.types"), "Secret", None):
            return alternatives(get_args(each)[0])
    if is_class(annotation, object) and annotation.__name__ == "SecretStr":
        return [str]
    named = getattr(annotation, "__supertype__", None) or getattr(annotation, "__value__", None)  # NewType, `type X = ...`
    return [annotation] if named is None else alternatives(named)


@lru_cache(_MODELS_COUNT)
def fields_of(model: Any) -> tuple[Field, ...]:
    """Return the fields of a model or a TypedDict, as far as they are declared. The library may read other names, too."""
    kind = class_of(model)
    if issubclass(kind, msgspec.Struct):
        return tuple(
            _field(each, each.encode_name, each.type, each.required, msgspec.NODEFAULT) for each in msgspec.structs.fields(model)
        )
    return tuple(
        field._replace(annotation=_resolved(field.annotation, _type_arguments(model, field.attribute)))
        for field in _declared_fields(kind)
    )


def _declared_fields(model: Any) -> Iterable[Field]:
    if is_pydantic(model):
        if not getattr(model, "__pydantic_complete__", True) and hasattr(model, "model_rebuild"):
            model.model_rebuild()  # It names a class that is defined after it.
        computed = computed_names(model)
        return (_pydantic_field(model, name, info) for name, info in _infos(model).items() if name not in computed)
    if not dataclasses.is_dataclass(model):
        annotations = get_type_hints(model, include_extras=True)  # Each annotation of a TypedDict is a field.
        return (Field((name,), annotation, False, name) for name, annotation in annotations.items())
    none = dataclasses.MISSING
    return (
        _field(each, each.name, _annotation_of(model, each.name), each.default is each.default_factory is none, none)
        for each in dataclasses.fields(model)
        if each.init
    )


def _own_annotations(kind: type) -> Mapping[str, Any]:
    """Return the annotations in the body of a class. They may use names that exist only for type checkers."""
    if sys.version_info >= (3, 14):
        import annotationlib

        return annotationlib.get_annotations(kind, format=annotationlib.Format.FORWARDREF)
    return inspect.get_annotations(kind)


def _annotation_of(kind: Any, attribute: str) -> Any:
    """Return what `get_type_hints` returns for one attribute of a class.

    `get_type_hints` itself fails if any other annotation of the class or its bases uses a name that is not defined.
    """
    owner = next(base for base in kind.__mro__ if attribute in _own_annotations(base))
    namespace = {
        "__annotations__": {attribute: _own_annotations(owner)[attribute]},
        "__type_params__": getattr(owner, "__type_params__", ()),
    }
    stand_in = type(owner.__name__, (), namespace)
    module_names = getattr(sys.modules.get(owner.__module__), "__dict__", {})
    # As in `get_type_hints`, a name of the module takes precedence over a name of the class, which may be a field's default.
    return get_type_hints(stand_in, globalns=dict(vars(owner)), localns=module_names, include_extras=True)[attribute]


def _infos(model: Any) -> Mapping[str, Any]:
    return getattr(model, "model_fields", None) or getattr(class_of(model), "__pydantic_fields__", {})


def _type_arguments(model: Any, attribute: str) -> dict[Any, Any]:
    """Return what the type variables stand for in the class that declares an attribute."""
    kind = class_of(model)
    own = dict(zip(getattr(kind, "__parameters__", ()), get_args(model), strict=False))
    if attribute not in _own_annotations(kind):
        for base in filter(is_model, vars(kind).get("__orig_bases__", kind.__bases__)):
            if inherited := _type_arguments(base, attribute):
                return {variable: _resolved(argument, own) for variable, argument in inherited.items()}
    return own


def _resolved(annotation: Any, arguments: Mapping[Any, Any]) -> Any:
    if isinstance(annotation, TypeVar):
        return arguments.get(annotation, annotation)
    variables = getattr(annotation, "__parameters__", ()) if arguments and get_origin(annotation) else ()
    return annotation[tuple(arguments.get(each, each) for each in variables)] if variables else annotation


def _field(info: Any, name: str, annotation: Any, is_required: bool, none: object) -> Field:
    default, factory = info.default, info.default_factory
    return Field(
        (name,), annotation, is_required, info.name, MISSING if default is none else default, None if factory is none else factory
    )


def _pydantic_field(model: Any, name: str, info: Any) -> Field:
    choices = getattr(info.validation_alias, "choices", [info.validation_alias or info.alias or name])
    config = pydantic_config(model)
    all_paths = [tuple(getattr(each, "path", [each])) for each in choices] if config.get("validate_by_alias", True) else []
    aliases = [path[0] for path in all_paths if len(path) == 1]
    paths = tuple(path for path in all_paths if len(path) > 1)
    by_name = [name] if config.get("validate_by_name", config.get("populate_by_name")) or not all_paths else []
    names = tuple(dict.fromkeys((*aliases, *by_name)))
    is_text = any(type(each).__name__ == "Json" for each in info.metadata)  # pydantic wants to parse it.
    default = MISSING if info.is_required() or info.default_factory else info.default
    is_required = info.is_required() and not paths  # An AliasPath may provide the value.
    lookups = tuple(dict.fromkeys((*all_paths, *((each,) for each in by_name))))
    return Field(names, str if is_text else info.annotation, is_required, name, default, info.default_factory, paths, lookups)


@lru_cache(_MODELS_COUNT)
def has_alternative_names(model: Any) -> bool:
    return any(len(field.lookups) > 1 for field in fields_of(model))


@lru_cache(_MODELS_COUNT)
def alias_tables(model: Any) -> tuple[Field, ...]:
    """Return an invented field for each name with which the alias paths of a model begin, unless a real field has that name.

    For `wait: timedelta` with `AliasPath("db", "timeout")`, that is a field `db`, whose annotation is a TypedDict with the field
    `timeout: timedelta`. So the key `db/timeout` is read by its declared type, as in a nested model. A validator that gets
    the raw input may take other types than its annotation, so the keys of such a field are left to `offers`.
    """
    declared = {name for field in fields_of(model) for name in field.names}
    tables: dict[str, list[tuple[AliasPath, Any]]] = {}
    for field in fields_of(model):
        for path in field.paths:
            if path[0] not in declared and not _has_input_validator(model, field):
                tables.setdefault(str(path[0]), []).append((path, field.annotation))
    return tuple(
        Field((name,), _annotation_along(leaves, 1), False, name, paths=tuple(path for path, _ in leaves))
        for name, leaves in tables.items()
    )


def _has_input_validator(model: Any, field: Field) -> bool:
    """Return whether code of the program gets the value of a pydantic field, or a part of it, before pydantic converts it."""
    decorators = (each.info for each in class_of(model).__pydantic_decorators__.field_validators.values())
    if any(each.mode != "after" and {field.attribute, "*"}.intersection(each.fields) for each in decorators):
        return True
    names = {type(each).__name__ for each in _infos(model)[field.attribute].metadata}
    if names & {"BeforeValidator", "WrapValidator", "PlainValidator"}:
        return True
    return any(may_rename(kind) for kind in alternatives(field.annotation) if is_model(kind))


def _annotation_along(leaves: list[tuple[AliasPath, Any]], depth: int) -> Any:
    """Return the annotation of the place to which the first `depth` parts of these alias paths lead."""
    parts: dict[str | int, list[tuple[AliasPath, Any]]] = {}
    for path, annotation in leaves:
        if len(path) == depth:
            return annotation
        parts.setdefault(path[depth], []).append((path, annotation))
    annotations = {part: _annotation_along(inner, depth + 1) for part, inner in parts.items()}
    if any(isinstance(part, int) for part in parts):
        first, *others = annotations.values()
        return list[first] if all(each == first for each in others) else list  # type: ignore[valid-type]
    return TypedDict("AliasTable", annotations, total=False) | None  # type: ignore[operator]


@lru_cache(_MODELS_COUNT)
def computed_names(model: Any) -> frozenset[str]:
    """Return the fields that are no arguments. `init=False` has this meaning only in a dataclass."""
    if not dataclasses.is_dataclass(kind := class_of(model)):
        return frozenset()
    of_pydantic = (name for name, info in _infos(kind).items() if info.init is False)
    return frozenset((*(each.name for each in dataclasses.fields(kind) if not each.init), *of_pydantic))


@lru_cache(_MODELS_COUNT)
def may_rename(model: Any) -> bool:
    """Return whether the schema of a pydantic model has an `AliasPath`, or code of the program that gets unvalidated input."""
    parts = [dict(model.__pydantic_core_schema__)] if is_pydantic(model) else []
    for part in parts:
        code = part["cls"].__init__ if part.get("custom_init") is True else None
        if part.get("type") in ("function-before", "function-wrap", "function-plain"):
            code = part["function"]["function"]
        if code is not None and str(getattr(code, "__module__", "")).partition(".")[0] not in ("pydantic", "pydantic_settings"):
            return True
        alias = part.get("validation_alias")  # A name, a path, or a list of paths.
        if alias is not None and part.get("type") == "dataclass-field":  # `fields_of` cannot see it in a plain dataclass.
            return True
        if isinstance(alias, list) and any(len(path) > 1 for path in (alias if isinstance(alias[0], list) else [alias])):
            return True
        parts += _inner_schemas(part)
    return False


def _inner_schemas(schema: Mapping[str, Any]) -> Iterator[Any]:
    named = ("fields", "choices")  # Their dictionaries are no schemas, and have the names of the program.
    for name, value in schema.items():
        if name not in ("metadata", "serialization", "default", "config"):
            inner = value.values() if name in named and isinstance(value, dict) else value if isinstance(value, list) else [value]
            yield from (each for each in inner if type(each) is dict)


@lru_cache(_MODELS_COUNT)
def options_of(model: Any) -> frozenset[str]:
    """Return the arguments of a `BaseSettings` that are no values. With `_env_file`, a key could make a program read any file."""
    if not is_settings(model):
        return frozenset()
    names = inspect.signature(sys.modules["pydantic_settings"].BaseSettings.__init__).parameters
    return frozenset(name for name in names if name.startswith("_"))


@lru_cache(_MODELS_COUNT)
def forbids_unknown_fields(model: Any) -> bool:
    """Return whether msgspec would refuse each other name. Its errors tell only the first one."""
    return bool(getattr(getattr(class_of(model), "__struct_config__", None), "forbid_unknown_fields", False))


@lru_cache(_MODELS_COUNT)
def tag_of(model: Any) -> tuple[str, object] | None:
    """Return the name and the value of the tag of a Struct."""
    config = getattr(class_of(model), "__struct_config__", None)
    return None if config is None or config.tag is None else (config.tag_field, config.tag)


# --- converting -------------------------------------------------------------------------------------


class OwnDocument(dict[str, object]):
    """The document of a model that msgspec cannot create rightly. `convert` converts its fields, and calls its class."""

    def __init__(self, model: Any) -> None:
        super().__init__()
        self.model = model


@lru_cache(_MODELS_COUNT)
def needs_own_document(model: Any) -> bool:
    """Return whether a dataclass or Struct has computed fields, which msgspec demands, or constraints that it ignores."""
    if is_pydantic(model) or not is_model(model):
        return False
    return bool(computed_names(model)) or any(_has_foreign_constraint(field.annotation) for field in fields_of(model))


def _has_foreign_constraint(annotation: Any) -> bool:
    packages = {type(each).__module__.partition(".")[0] for each in getattr(annotation, "__metadata__", ())}
    if packages & {"annotated_types", "pydantic"}:
        return "pydantic" in sys.modules
    return any(map(_has_foreign_constraint, get_args(annotation)[: 1 if packages else None]))


def convert(annotation: Any, document: object) -> Any:
    """Return a document as a value of this type. Raises the errors of the libraries, and those of the program's checks."""
    if is_pydantic(annotation):
        return _validated(annotation, document)
    value = msgspec.convert(_with_instances(document), annotation, strict=False, str_keys=True, dec_hook=_construct)
    if _has_foreign_constraint(annotation):
        with suppress(sys.modules["pydantic"].PydanticUserError):  # The field also has a type that only msgspec knows.
            sys.modules["pydantic"].TypeAdapter(annotation).validate_python(value, strict=False)
    return value


def _with_instances(document: object) -> object:
    if isinstance(document, OwnDocument):
        given = (field for field in fields_of(document.model) if field.names[0] in document)
        return document.model(**{field.attribute: convert(field.annotation, document[field.names[0]]) for field in given})
    if type(document) is dict:
        return {name: _with_instances(item) if isinstance(item, dict | list) else item for name, item in document.items()}
    return [_with_instances(item) for item in document] if type(document) is list else document


def check_supported(model: Any) -> None:
    """Raise TypeError unless this is a model that keys can fill."""
    if any(base.__module__.startswith("pydantic.v1") for base in getattr(model, "__mro__", ())):
        raise TypeError(f"{model.__name__} is a model of pydantic 1, which is not supported; derive it from pydantic.BaseModel")
    if not is_model(model) or get_origin(model):
        raise TypeError(f"a model must be a dataclass, a msgspec.Struct or a pydantic model, and not {model!r:.80}")
    fields_of(model)
    if not is_pydantic(model):
        msgspec.json.Decoder(model, dec_hook=_construct)  # Raises TypeError for annotations that it does not support.


def _construct(kind: Any, given: Any) -> object:
    """Create what msgspec does not know, such as a Path or an IPv4Address."""
    if is_class(kind, object) and isinstance(given, kind):  # From a default.
        return given
    if (get_origin(kind) or kind) is re.Pattern:
        try:
            return re.compile(given)
        except re.error as error:
            raise ValueError("expected a regular expression") from error
    return _validated(kind, given) if is_pydantic(kind) else kind(given)


@lru_cache(_MODELS_COUNT)
def as_pydantic(model: Any) -> Any:
    """Return what `convert` takes for a model within a pydantic model, where pydantic converts dataclasses, too; or None."""
    if is_pydantic(model):
        return model
    with suppress(Exception):  # It may need the configuration of the model around it.
        return type(
            class_of(model).__name__, (), {"__pydantic_validator__": sys.modules["pydantic"].TypeAdapter(model).validator}
        )
    return None


def _validated(model: Any, document: object) -> Any:
    """Convert with pydantic. Values are text, so even a strict model has to convert them."""
    document = copied(document)  # Validators change their argument, and a document may be converted again.
    if is_settings(model) and not model.__pydantic_custom_init__ and isinstance(document, dict):
        return model(**document)  # In pydantic-settings 2.6.0, validation alone asks no source.
    return model.__pydantic_validator__.validate_python(document, strict=False)


def copied(document: Any) -> Any:
    """Return a copy of all tables and lists of a document."""
    if type(document) is dict:
        return {name: copied(item) if type(item) in (dict, list) else item for name, item in document.items()}
    return [copied(item) for item in document] if type(document) is list else document


# --- defaults ---------------------------------------------------------------------------------------


def is_same(one: object, other: object) -> bool:
    """Return whether two values are equal, or both are nan."""
    return bool(one == other) or (one != one and other != other)


def arguments_of(instance: Any, model: Any) -> dict[str, object]:
    """Return the fields that were passed to create an instance, by their usual name: only `port` for `Db(port=6432)`.

    The others come from defaults, validators or the environment, and may depend on the fields that keys replace. An instance
    does not remember its arguments, so these are the fewest that give the same instance again. The value is MISSING for one that
    was changed by a validator, and so cannot be passed again. `model` is the class of the instance, or a base of it.
    """
    passed = getattr(instance, "model_fields_set", None) if type(instance) is model else None
    fields = [field for field in fields_of(model) if passed is None or field.attribute in passed]

    def differing(given: list[Field]) -> list[Field]:
        document = {} if is_pydantic(model) else OwnDocument(model)
        document.update({field.key: getattr(instance, field.attribute) for field in given})
        try:
            made = convert(model, document)
            return [field for field in fields if not is_same(getattr(made, field.attribute), getattr(instance, field.attribute))]
        except Exception:
            return fields

    given: list[Field] = []
    while (wrong := differing(given)) and (more := [field for field in wrong if field not in given]):
        given.append(more[0])
    for field in given.copy():
        fewer = [other for other in given if other is not field]
        if (
            not field.is_required
            and len(remaining := differing(fewer)) < len(fields)
            and all(each in wrong for each in remaining)
        ):
            given, wrong = (fewer, remaining) if field not in remaining else (given, wrong)
    return {field.key: MISSING if field in wrong else getattr(instance, field.attribute) for field in given}
