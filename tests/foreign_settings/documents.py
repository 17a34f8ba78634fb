"""Documents that set one field of a model. All that is known about the fields comes from pydantic, msgspec and `dataclasses`."""

import dataclasses
import enum
import types
import typing
from collections.abc import Collection, Iterator, Mapping
from typing import Annotated, Any, Literal, NamedTuple, TypeVar, Union, get_args, get_origin

import msgspec
import pydantic

#: Files in the working directory, for the fields that need an existing path.
FILE, FOLDER = "some.txt", "some-folder"
_TEXTS = [
    *("other", FILE, FOLDER, "https://example.org/other", "someone@example.org", "127.0.0.2", "/other", "DEBUG", "json", "1.2.3"),
    *("PT7S", "2001-02-03", "2001-02-03T04:05:06Z", "12345678-1234-4234-8234-123456789abc", "json.loads", "7", "cpu"),
]
_SCALARS = {bool: [True, False], int: [7, 1, 4000, 100_000], float: [0.25, 7.5, 4000.5], type(None): [None]}
_CONTAINER_MODULES = {"builtins", "typing", "collections", "collections.abc"}


class Field(NamedTuple):
    """A field with each path under which its library may read it. The library's first choice comes first."""

    attribute: str
    paths: list[tuple]
    annotation: Any
    is_required: bool


class Place(NamedTuple):
    """Where a value goes, and the rest of a document in which the models around that place have their required fields."""

    path: tuple
    surroundings: Any
    #: The attributes that lead to the field, and the path of the model that has the field.
    attributes: tuple = ()
    folder: tuple = ()
    #: The path of the innermost mapping entry that contains the value.
    entry: tuple = ()

    def document(self, value):
        return with_value(self.surroundings, self.path, value)


def with_value(document, path, value):
    """Return a copy of a document with a value at a path, in which numbers are positions in lists."""
    if not path:
        return value
    first, rest = path[0], path[1:]
    if isinstance(first, int):
        items = list(document) if isinstance(document, list) else []
        items += [None] * (first + 1 - len(items))
        items[first] = with_value(items[first], rest, value)
        return items
    table = document if isinstance(document, dict) else {}
    return {**table, first: with_value(table.get(first), rest, value)}


def is_model(kind):
    kind = get_origin(kind) or kind
    return isinstance(kind, type) and (issubclass(kind, pydantic.BaseModel | msgspec.Struct) or dataclasses.is_dataclass(kind))


def fields(model):
    model = get_origin(model) or model
    if issubclass(model, msgspec.Struct):
        return [Field(each.name, [(each.encode_name,)], each.type, each.required) for each in msgspec.structs.fields(model)]
    if hasattr(model, "__pydantic_fields__"):
        found = model.__pydantic_fields__.items()
        return [Field(name, _paths(name, info), info.annotation, info.is_required()) for name, info in found]
    hints = typing.get_type_hints(model)
    return [
        Field(each.name, [(each.name,)], hints[each.name], each.default is each.default_factory is dataclasses.MISSING)
        for each in dataclasses.fields(model)
    ]


def _paths(name, info):
    alias = info.validation_alias
    choices = [*(alias.choices if isinstance(alias, pydantic.AliasChoices) else [alias]), info.alias, name]
    return list(dict.fromkeys(tuple(each.path) if isinstance(each, pydantic.AliasPath) else (each,) for each in choices if each))


def members(annotation):
    """Return the types that an annotation allows."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin in (Union, types.UnionType):
        return [member for each in arguments for member in members(each)]
    if origin is Annotated:
        return members(arguments[0])
    if isinstance(annotation, TypeVar):
        return members(annotation.__bound__ or Any)
    if isinstance(annotation, type) and not origin and issubclass(annotation, pydantic.RootModel):
        return members(annotation.model_fields["root"].annotation)
    for inner in ("__supertype__", "__value__"):
        if hasattr(annotation, inner):
            return members(getattr(annotation, inner))
    if annotation is Any:
        return [str, int, bool]
    return [annotation]


def _is_a(kind, base):
    kind = get_origin(kind) or kind
    return isinstance(kind, type) and issubclass(kind, base)


def _candidates(kind):
    """Return the values to try for a type that has no parts."""
    if get_origin(kind) is Literal:
        return [each.value if isinstance(each, enum.Enum) else each for each in get_args(kind)]
    if _is_a(kind, enum.Enum):
        return [each.value for each in kind]
    return next((values for scalar, values in _SCALARS.items() if kind is scalar), _TEXTS)


def _entry(kind):
    """Return the name or position of one entry of a container, with its type. Return None for another type."""
    arguments = get_args(kind)
    if _is_a(kind, Mapping):
        names, values = arguments if len(arguments) == 2 else (str, Any)
        return str(_candidates(members(names)[0])[0]), values
    if _is_a(kind, Collection) and not _is_a(kind, str | bytes | enum.Enum) and kind.__module__ in _CONTAINER_MODULES:
        return 0, arguments[0] if arguments else Any
    return None


def _smallest(annotation):
    """Return a value for a required field, or for a model with its required fields and its tags."""
    kind = members(annotation)[0]
    if is_model(kind):
        document = {}
        if (config := getattr(kind, "__struct_config__", None)) and config.tag is not None:
            document[config.tag_field] = config.tag
        for field in fields(kind):
            is_tag = get_origin(field.annotation) is Literal and len(get_args(field.annotation)) == 1
            if field.is_required or is_tag:
                document = with_value(document, field.paths[0], _smallest(field.annotation))
        return document
    if entry := _entry(kind):
        return [] if entry[0] == 0 else {}
    return next((each for each in _candidates(kind) if _accepts(kind, each)), None)


def _accepts(kind, value):
    try:
        pydantic.TypeAdapter(kind).validate_python(value)
    except Exception:
        return False
    return True


def smallest_document(model, given):
    """Return a document with the required fields. `given` has the values that the validators of the model need."""
    return {**_smallest(model), **given}


def leaves(model, place, outer=()) -> Iterator[tuple[Place, list]]:
    """Yield each place of a single value in a model with the values to try: once for each name and each member of a union."""
    if model in outer:
        return
    for field in fields(model):
        for path in field.paths:
            inner = Place((*place.path, *path), place.surroundings, (*place.attributes, field.attribute), place.path, place.entry)
            if field.is_required and path != field.paths[0]:
                inner = inner._replace(surroundings=_without(place.surroundings, (*place.path, *field.paths[0])))
            yield from _leaves_of_type(field.annotation, inner, (*outer, model))


def _leaves_of_type(annotation, place, outer):
    if len(place.path) > 8:  # A type such as that of JSON contains itself.
        return
    for kind in members(annotation):
        if is_model(kind):
            yield from leaves(kind, place._replace(surroundings=place.document(_smallest(kind))), outer)
        elif entry := _entry(kind):
            name, item = entry
            yield place, [[] if name == 0 else {}]
            surroundings = place.surroundings
            if _is_a(kind, tuple) and get_args(kind) and ... not in get_args(kind):
                surroundings = place.document([_smallest(each) for each in get_args(kind)])
            inner = place._replace(path=(*place.path, name), surroundings=surroundings)
            yield from _leaves_of_type(item, inner if name == 0 else inner._replace(entry=inner.path), outer)
        else:
            yield place, _candidates(kind)


def _without(document, path):
    inner = document
    for name in path[:-1]:
        inner = inner[name]
    return with_value(document, path[:-1], {name: value for name, value in inner.items() if name != path[-1]})
