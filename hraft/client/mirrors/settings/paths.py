"""Finds and replaces a value in a document or an instance, by the names that lead to it."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from copy import copy
from typing import Any

from hraft.client.mirrors.settings.models import MISSING, computed_names, fields_of, is_model, is_same, is_settings

Path = tuple[str, ...]


def folders_of(key: str) -> list[str]:
    """Return the folders that contain a key, each with its last slash, from the innermost one to the empty one."""
    folders = []
    end = len(key)
    while (end := key.rfind("/", 0, end)) >= 0:
        folders.append(key[: end + 1])
    return [*folders, ""]


def folder_of(path: Path) -> str:
    """Return the folder of the keys below a path, with its last slash."""
    return "".join(f"{name}/" for name in path)


def path_of(folder: str) -> Path:
    """Return the names that lead to a folder. This is the inverse of `folder_of` for names without a slash."""
    return tuple(folder.split("/")[:-1])


def value_at(document: object, path: Path) -> object:
    """Return a part of a document, or MISSING."""
    for name in path:
        document = document.get(name, MISSING) if isinstance(document, Mapping) else MISSING
    return document


def field_at(instance: object, path: Path) -> object:
    """Return a part of an instance. Where the names lead no further, return all that is there."""
    for name in path:
        if getattr(instance, "__pydantic_root_model__", False):
            instance = vars(instance).get("root")
        kind: Any = type(instance)
        if is_model(kind):
            attributes = {each: field.attribute for field in fields_of(kind) for each in field.names}
            if name not in attributes and is_settings(kind):  # It takes its names in any case.
                name, attributes = name.lower(), {each.lower(): attribute for each, attribute in attributes.items()}
            instance = getattr(instance, attributes.get(name, name), MISSING)
        elif isinstance(instance, Mapping) and name in instance:
            instance = instance[name]
        else:
            break
    return instance


def differing_paths(one: object, other: object, is_thorough: bool = False, path: Path = ()) -> set[Path]:
    """Return the places where two instances differ. Extra values do not count.

    With `is_thorough`, it also counts in equal instances which fields were given, and that takes much longer.
    """
    parts = _parts(one)
    if parts is None or not is_thorough:
        with suppress(Exception):  # The comparison of a program's class may fail.
            if is_same(one, other) and getattr(one, "model_fields_set", None) == getattr(other, "model_fields_set", None):
                return set()
    other_parts = _parts(other)
    if type(one) is not type(other) or parts is None or other_parts is None:
        return {path}
    names = parts.keys() | other_parts.keys()
    return {
        place
        for name in names
        for place in differing_paths(parts.get(name), other_parts.get(name), is_thorough, (*path, str(name)))
    }


def _parts(value: Any) -> Mapping[Any, object] | None:
    kind: Any = type(value)
    if is_model(kind):
        names = {*(field.attribute for field in fields_of(kind)), *computed_names(kind)}
        given = names.intersection(getattr(value, "model_fields_set", ()))
        return {name: getattr(value, name, None) for name in (*names, "__pydantic_private__")} | {"given fields": given}
    return dict(enumerate(value)) if isinstance(value, list | tuple) else value if isinstance(value, Mapping) else None


def replaced(document: object, path: Path, value: object) -> object:
    """Return a copy of a document with another value. MISSING removes it."""
    if not path:
        return value
    result = copy(document) if isinstance(document, dict) else {}
    result[path[0]] = replaced(result.get(path[0]), path[1:], value)
    if result[path[0]] is MISSING:
        del result[path[0]]
    return result
