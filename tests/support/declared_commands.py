"""Describes what the types of commands allow, and what a command contains, in the same words."""

import types
import typing
from functools import cache

import msgspec


def declared(annotation, place, seen):
    """Yield what a value of this type can be: each member of a union or Literal, each field with and without its default."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Literal:
        yield from (f"{place} is {value!r}" for value in arguments)
    elif origin in (typing.Union, types.UnionType, tuple):
        for member in arguments:
            yield from declared(member, place, seen) if member is not Ellipsis else ()
    elif origin is typing.Annotated:
        yield from declared(arguments[0], place, seen)
    else:
        yield f"{place} has a {annotation.__name__}"
        if issubclass(annotation, msgspec.Struct) and annotation not in seen:
            seen.add(annotation)
            for field in msgspec.structs.fields(annotation):
                inner = f"{annotation.__name__}.{field.name}"
                yield from declared(field.type, inner, seen)
                if not field.required:
                    yield from (f"{inner} is {field.default!r}", f"{inner} is not {field.default!r}")


def found_in(value, place):
    """Yield what a value is, in the words of `declared`."""
    yield f"{place} is {value!r}"
    if isinstance(value, tuple):
        for item in value:
            yield from found_in(item, place)
        return
    yield f"{place} has a {type(value).__name__}"
    if isinstance(value, msgspec.Struct):
        for name, default in defaults_of(type(value)).items():
            inner, content = f"{type(value).__name__}.{name}", getattr(value, name)
            yield from found_in(content, inner)
            if content != default:
                yield f"{inner} is not {default!r}"


@cache
def defaults_of(kind):
    return {field.name: field.default for field in msgspec.structs.fields(kind)}
