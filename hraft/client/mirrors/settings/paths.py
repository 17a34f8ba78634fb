"""Finds and replaces a value in a document or an instance, by the names that lead to it."""

from __future__ import annotations

from collections.abc import Mapping
from copy import copy
from typing import Any

from hraft.client.mirrors.settings.models import MISSING, fields_of, is_model

Path = tuple[str, ...]


def value_at(document: object, path: Path) -> object:
    """Return a part of a document, or MISSING."""
    for name in path:
        document = document.get(name, MISSING) if isinstance(document, Mapping) else MISSING
    return document


def field_at(instance: object, path: Path) -> object:
    """Return a part of an instance. Where the names lead no further, return all that is there."""
    for name in path:
        kind: Any = type(instance)
        if is_model(kind):
            attribute = next((field.attribute for field in fields_of(kind) if name in field.names), name)
            instance = getattr(instance, attribute, MISSING)
        elif isinstance(instance, Mapping) and name in instance:
            instance = instance[name]
        else:
            break
    return instance


def replaced(document: object, path: Path, value: object) -> object:
    """Return a copy of a document with another value. MISSING removes it."""
    if not path:
        return value
    result = copy(document) if isinstance(document, dict) else {}
    result[path[0]] = replaced(result.get(path[0]), path[1:], value)
    if result[path[0]] is MISSING:
        del result[path[0]]
    return result
