"""Unions of models: finds the member that the keys are meant for, and the keys that pydantic's choice would drop."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Union

from hraft.client.mirrors.settings.documents import Document, Values
from hraft.client.mirrors.settings.libraries import by_pydantic
from hraft.client.mirrors.settings.models import MISSING, class_of, fields_of, is_model, pydantic_config
from hraft.client.mirrors.settings.paths import folders_of
from hraft.client.mirrors.settings.shapes import Shape, Table
from hraft.client.mirrors.settings.validation_errors import Mismatch

_IS_DROPPED = "pydantic would choose a model of the union that has no such field; correct the values, or add a tag"


def choose_member(shape: Shape, values: Values, given: dict[str, object], default: object) -> tuple[Table, dict[str, object]]:
    """Return the table that describes a folder, and the JSON (`given`) that applies to it.

    In a union, this is the model that the tag or the default instance names. Otherwise it has the fields of all members, and
    the library chooses.
    """
    if len(shape.tables) == 1:
        return shape.table(), given
    members = [shape.table(kind) for kind in shape.tables]
    matching = [member for member in members if _has_tag_of(member, values, given)]
    # If several members match, the value belongs to an ordinary field that they share.
    if len(matching) == 1:
        [member] = matching
        if any(_has_tag_of(other, {}, given) for other in members) and not _has_tag_of(member, {}, given):
            return member, {}  # The keys have the tag of another model than the JSON.
        return member, given
    field_names = {key.partition("/")[0] for key in values} & shape.table().slots.keys()
    for member in matching or members:
        if class_of(member.model) is type(default) and field_names <= member.slots.keys():
            return member, given
    return shape.table(), given


def _has_tag_of(member: Table, values: Values, given: Mapping[str, object]) -> bool:
    """Return whether a `Literal` or enum field of the member is set, and all such values are among their choices."""
    matches = []
    for name, slot in member.slots.items():
        tag = slot.shape
        if tag.choices and not tag.takes_text:
            value = tag.read(values[name]) if name in values else given.get(name, MISSING)
            if value is not MISSING:
                matches.append(value in tag.choices)
    return bool(matches) and all(matches)


def dropped_keys(document: Document) -> list[Mismatch]:
    """Return the errors that pydantic hides: if a model of a union rejects a value, it takes a model without that field.

    An extra value counts as unknown if the chosen model doesn't allow extra values, although another model of the union does.
    """
    dropped = set()
    for folder, shape, table, content in document.unions:
        try:
            chosen: Any = type(by_pydantic(Union[tuple(shape.tables)], content))  # noqa: UP007
        except Exception:  # The union may be valid only with a validator or the environment of an outer model.
            continue
        if is_model(chosen) and pydantic_config(chosen).get("extra") != "allow":
            kept = {name for field in fields_of(chosen) for name in field.names}
            for name in _names_except(kept, content, table):
                if any(path[:-1] in table.slots for path in folders_of(f"{name}/")):
                    dropped.add(folder + name)
                elif table.has_extras:
                    document.unknown.add(folder + name)
    # A duration in a dropped table may be the cause. Its error lets the next attempt parse it.
    durations = [key for key in document.unparsed if any(folder[:-1] in dropped for folder in folders_of(key))]
    return [Mismatch(key, _IS_DROPPED) for key in sorted(dropped.union(durations))]


def _names_except(kept: Collection[str], content: Mapping[str, object], table: Table, path: str = "") -> Iterator[str]:
    """Yield the names in `content` that are not `kept`. An `AliasPath` leads into nested dicts, and its name has slashes."""
    for name, value in content.items():
        if path + name in kept:
            continue
        if isinstance(value, dict) and f"{path}{name}/" in table.path_folders:
            yield from _names_except(kept, value, table, f"{path}{name}/")
        else:
            yield path + name
