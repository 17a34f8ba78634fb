"""Compares two instances of a model as strictly as a program can tell them apart: by values, by types and by order."""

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
    """How two instances differ at one place."""

    VALUE = auto()
    #: A mapping other than an `OrderedDict` has the same names in another order.
    ORDER = auto()


def differences(one: object, other: object, document: object) -> dict[Path, Difference]:
    """Return the places where two instances differ. A path has the names that `document`, the input of `one`, uses."""
    try:
        found = list(_walk(one, other, document, (), set()))
        return dict(sorted(found, key=lambda each: each[1] is Difference.VALUE))  # At one place, a value outranks an order.
    except RecursionError:
        return {} if _is_equal(one, other) else {(): Difference.VALUE}


def _walk(one: Any, other: Any, document: object, path: Path, visited: set[tuple[int, int]]) -> Iterator[tuple[Path, Difference]]:
    """`visited` has the ids of the containers that were compared already, because objects may refer to each other."""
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
        yield path, Difference.VALUE  # The names are equal but have other types, like 1 and 1.0.
    visited.add((id(one), id(other)))
    for names, part, other_part in parts:
        yield from _walk(part, other_part, value_at(document, names), (*path, *names), visited)


def _parts(one: Any, other: Any, document: object) -> list[tuple[Path, object, object]] | None:
    """Return the corresponding parts of two containers with the names that lead to them, or None for other values."""
    if is_model(type(one)):
        return _model_parts(one, other, document)
    if isinstance(one, Mapping):
        return [((str(name),), one.get(name, MISSING), other.get(name, MISSING)) for name in {**one, **other}]
    if isinstance(one, list | tuple) and len(one) == len(other):
        return [((str(index),), *items) for index, items in enumerate(zip(one, other, strict=True))]
    # A plain class has no `==`, and that of pydantic's `Secret` ignores the order of a table.
    kind: Any = type(one)
    needs_attributes = kind.__eq__ is object.__eq__ or hasattr(kind, "get_secret_value")
    if needs_attributes and getattr(one, "__dict__", None) and not isinstance(one, Enum | type | ModuleType):
        return [((), vars(one).get(name, MISSING), vars(other).get(name, MISSING)) for name in {**vars(one), **vars(other)}]
    return None


def _model_parts(one: Any, other: Any, document: object) -> list[tuple[Path, object, object]]:
    """Return the fields, the extra values, and the attributes that the model's own code has set."""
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
    """Return an attribute without running code of the program, such as the warning of a deprecated field."""
    attributes = getattr(instance, "__dict__", {})
    if name in attributes:
        return attributes[name]
    try:
        return object.__getattribute__(instance, name)
    except AttributeError:
        return MISSING


def _is_equal(one: Any, other: Any) -> bool:
    with suppress(Exception):  # The comparison of a program's class may fail.
        if isinstance(one, Decimal) and one != other:  # The parse of a file has a float, and a key keeps all digits.
            return is_same(float(one), float(other))
        if isinstance(one, datetime | time) and one.utcoffset() != other.utcoffset():
            return False
        if isinstance(one, Set):
            return {(type(item), item) for item in one} == {(type(item), item) for item in other}
        return is_same(one, other)
    return False
