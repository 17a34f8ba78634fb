"""Finds JSON values in which a duration such as "5m" makes pydantic choose another model of a union.

Without a tag, hraft cannot know which model a JSON object is meant for, so it passes the strings in that object unchanged.
pydantic cannot read "5m", but reports no error if another model of the union is valid without that value.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from datetime import timedelta
from typing import Any, NamedTuple

import msgspec

from hraft.client.mirrors.settings.conversion import Conversion
from hraft.client.mirrors.settings.paths import field_at, parts_of
from hraft.client.mirrors.settings.validation_errors import attempt
from hraft.client.mirrors.settings.value_parser import ValueParser

LOSES_DURATION = (
    "passes {} to a union without a tag, which chooses another model because pydantic cannot read a duration in the JSON; "
    "write the duration in ISO 8601, such as PT5M for 5m, or add a tag"
)
_PARSER = ValueParser(timedelta)


class _Duration(NamedTuple):
    """A string that looks like a duration, at `container[position]` in the JSON of `key`."""

    key: str
    container: Any
    position: str | int
    text: str
    in_iso_format: str


def keys_with_lost_duration(model: Any, conversion: Conversion) -> set[str]:
    """Return the keys from which the model would read more durations if their JSON had the durations in ISO 8601."""
    document = conversion.document
    durations = [each for key, value in document.json_in_unions for each in _durations(key, value)]
    if conversion.wrong or not durations:
        return set()
    try:
        for each in durations:
            each.container[each.position] = each.in_iso_format
        trial, _ = attempt(model, document.content)
    finally:
        for each in durations:
            each.container[each.position] = each.text
    keys = {each.key for each in durations}
    return {key for key in keys if _durations_count(trial, key) > _durations_count(conversion.instance, key)}


def _durations(key: str, value: object) -> Iterator[_Duration]:
    """Yield the durations with a unit. A bare number is left out, because it may be meant for a field of type `int`."""
    containers: list[Any] = [value]
    for container in containers:
        for position, item in container.items() if isinstance(container, dict) else enumerate(container):
            if isinstance(item, dict | list):
                containers.append(item)
            elif isinstance(item, str) and item[:1].isdigit() and item[-1].isalpha():
                parsed = _PARSER.respelled(item)
                if isinstance(parsed, timedelta):
                    yield _Duration(key, container, position, item, msgspec.to_builtins(parsed))


def _durations_count(instance: object, key: str) -> int:
    """Count the `timedelta` values at and below `key` in a model instance."""
    values = [field_at(instance, tuple(key.split("/")))]
    visited = set()  # An instance may refer to its parent.
    for value in values:
        if id(value) not in visited:
            visited.add(id(value))
            with suppress(Exception):  # An attribute or an annotation of the application's class may raise.
                values += value if isinstance(value, set | frozenset) else (parts_of(value) or {}).values()
    return sum(isinstance(value, timedelta) for value in values)
