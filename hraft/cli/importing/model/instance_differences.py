"""Compares two instances of a settings model by what an application can observe: values, types and order."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator, Mapping, Set
from contextlib import suppress
from datetime import datetime, time
from decimal import Decimal
from enum import Enum, auto
from types import ModuleType
from typing import Any

from hraft.client.mirrors.settings.models import MISSING, fields_of, is_model, is_same
from hraft.client.mirrors.settings.paths import Path, value_at


class Difference(Enum):
    """The kind of difference between two settings instances at one path."""

    VALUE = auto()
    #: A mapping other than an `OrderedDict` has the same names in another order.
    ORDER = auto()


def differences(one: object, other: object, document: object) -> dict[Path, Difference]:
    """Return the paths at which two settings instances differ, each with the kind of difference.

    `document` is the input from which `one` was built. If a field has aliases, its path uses the name that `document` uses.
    """
    try:
        found = list(_walk(one, other, document, (), set()))
        # Sort VALUE last, so that it wins in the dict if one path has both a VALUE and an ORDER difference.
        return dict(sorted(found, key=lambda each: each[1] is Difference.VALUE))
    except RecursionError:
        return {} if _is_equal(one, other) else {(): Difference.VALUE}


def _walk(one: Any, other: Any, document: object, path: Path, visited: set[tuple[int, int]]) -> Iterator[tuple[Path, Difference]]:
    """Compare `one` and `other` recursively, and yield (path, kind) for each difference.

    `visited` holds the id pairs of the containers that were already compared, which stops the recursion at reference cycles.
    """
    if one is other or (id(one), id(other)) in visited:
        return
    if type(one) is not type(other):
        yield path, Difference.VALUE
        return
    parts = _parts(one, other, document)
    if parts is None:
        if not _is_equal(one, other):
            yield path, Difference.VALUE
        return
    if isinstance(one, Mapping) and one.keys() == other.keys() and list(one) != list(other):
        yield path, Difference.VALUE if isinstance(one, OrderedDict) else Difference.ORDER
    if isinstance(one, Mapping) and one.keys() == other.keys() and not _is_equal(set(one), set(other)):
        yield path, Difference.VALUE  # The mappings' keys compare equal but have different types, like 1 and 1.0.
    visited.add((id(one), id(other)))
    for names, part, other_part in parts:
        yield from _walk(part, other_part, value_at(document, names), (*path, *names), visited)


def _parts(one: Any, other: Any, document: object) -> list[tuple[Path, object, object]] | None:
    """Return (relative path, child of `one`, child of `other`) for each child of two containers.

    Return None for values that are compared as a whole, such as numbers, sets, or lists of different lengths.
    """
    if is_model(type(one)):
        return _model_parts(one, other, document)
    if isinstance(one, Mapping):
        return [((str(name),), one.get(name, MISSING), other.get(name, MISSING)) for name in {**one, **other}]
    if isinstance(one, list | tuple) and len(one) == len(other):
        return [((str(index),), *items) for index, items in enumerate(zip(one, other, strict=True))]
    # Compare attribute by attribute where `==` is not enough. A plain class compares only by identity, and pydantic's `Secret`
    # ignores the order of a mapping that it wraps.
    kind: Any = type(one)
    needs_attributes = kind.__eq__ is object.__eq__ or hasattr(kind, "get_secret_value")
    if needs_attributes and getattr(one, "__dict__", None) and not isinstance(one, Enum | type | ModuleType):
        return [((), vars(one).get(name, MISSING), vars(other).get(name, MISSING)) for name in {**vars(one), **vars(other)}]
    return None


def _model_parts(one: Any, other: Any, document: object) -> list[tuple[Path, object, object]]:
    """Return (relative path, value in `one`, value in `other`) for each attribute of two model instances.

    This covers the declared fields, the extra values, and the attributes that the model's own code has set.
    """
    model: Any = type(one)
    places: dict[str, Path] = {name: (name,) for name in (*getattr(one, "__dict__", ()), *getattr(other, "__dict__", ()))}
    for field in fields_of(model):
        used = (name for name in field.names if value_at(document, (name,)) is not MISSING)
        places[field.attribute] = (name,) if (name := next(used, None)) is not None else tuple(field.key.split("/"))
    if getattr(model, "__pydantic_root_model__", False):
        places["root"] = ()
    places |= {"__pydantic_extra__": (), "__pydantic_private__": ()}
    places.pop("__pydantic_fields_set__", None)
    return [(names, _attribute(one, attribute), _attribute(other, attribute)) for attribute, names in places.items()]


def _attribute(instance: object, name: str) -> object:
    """Return an attribute, or MISSING, without triggering the model's own code, such as a deprecated field's warning."""
    attributes = getattr(instance, "__dict__", {})
    if name in attributes:
        return attributes[name]
    try:
        return object.__getattribute__(instance, name)
    except AttributeError:
        return MISSING


def _is_equal(one: Any, other: Any) -> bool:
    with suppress(Exception):  # The `__eq__` of an application's class may raise. The values then count as different.
        # Compare Decimals at float precision, because the file's parser rounds a number to a float, while a key keeps all digits.
        if isinstance(one, Decimal) and one != other:
            return is_same(float(one), float(other))
        if isinstance(one, datetime | time) and one.utcoffset() != other.utcoffset():
            return False
        if isinstance(one, Set):
            return {(type(item), item) for item in one} == {(type(item), item) for item in other}
        return is_same(one, other)
    return False
