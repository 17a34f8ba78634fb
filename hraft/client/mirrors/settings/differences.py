"""Compares two instances of a settings model, to find out whether a key has an effect."""

from collections import OrderedDict
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from hraft.client.mirrors.settings.libraries import is_same
from hraft.client.mirrors.settings.models import is_model

#: The attribute names, mapping keys and list indexes that lead to a value.
Path = tuple[object, ...]

#: Instances are compared down to this depth, because they can contain themselves.
_DEPTH = 12


def differences(one: Any, other: Any, path: Path = ()) -> set[Path]:
    """Return the paths at which two values differ. Objects are compared by their attributes, because many have no `__eq__`."""
    if type(one) is not type(other):  # `==` would take 7 for 7.0, and 1 for True.
        return {path}
    if isinstance(one, OrderedDict) and one.keys() == other.keys() and list(one) != list(other):
        return {path}
    is_equal = False
    with suppress(Exception):  # The `__eq__` of an application's class may raise.
        is_equal = is_same(one, other)
    # A key that repeats a default is read, too. Only the `model_fields_set` of a pydantic model shows that, and `==` ignores it.
    # It also ignores the fields of a dataclass that have `compare=False`.
    may_hold_models = isinstance(one, dict | list) or is_model(type(one))
    if is_equal and not may_hold_models:
        return set()
    mine, theirs = parts_of(one), parts_of(other)
    if not mine or len(path) > _DEPTH:
        return set() if is_equal else {path}
    paths = set()
    for name in {*mine, *theirs}:
        paths |= differences(mine.get(name), theirs.get(name), (*path, name))
    return paths


def parts_of(value: Any) -> Mapping[Any, object]:
    """Return the entries, items or attributes of a value."""
    if isinstance(value, Mapping):
        return value
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    attributes = {}
    for kind in type(value).__mro__:
        for name in vars(kind).get("__slots__", ()):
            if name != "__dict__":
                attributes[name] = getattr(value, name, None)
    return attributes | getattr(value, "__dict__", {})
