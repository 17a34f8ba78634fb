"""Translates the location of a pydantic error into the path of the invalid value in the document.

A field can be stored under several names: each alias of an `AliasChoices`, an `AliasPath`, its attribute with `validate_by_name`,
and any of these in another case in a `BaseSettings`. pydantic does not always report the name that the document has. With
`loc_by_alias=False` it reports the attribute, and a `BaseSettings` may replace a name with the first alias of its field.

The path must have the document's names, because it selects the key that an error message names, and the keys that `Conversion`
reads a second time, for example as a duration.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from hraft.client.mirrors.settings.models import (
    MISSING,
    AliasPath,
    Field,
    alternatives,
    fields_of,
    has_fields,
    is_container,
    is_settings,
    item_annotation,
    names_of,
    pydantic_config,
)
from hraft.client.mirrors.settings.paths import Path, value_at
from hraft.client.mirrors.settings.sources import collected


class _Step(NamedTuple):
    """The beginning of an error's location, translated for one table of the document."""

    #: The number of parts of the location that this step covers.
    parts_count: int
    #: The names that lead from the table to the value.
    names: Path
    #: The types that the value can have.
    kinds: list[Any]


def error_path(annotation: Any, document: object, path: Path, location: AliasPath, is_missing: bool, is_extra: bool) -> Path:
    """Return the path of the value that a pydantic error with this `location` is about.

    `document` was validated as `annotation`, and `path` is its position in the whole settings document. `is_missing` is true if
    the error reports a missing field, and `is_extra` if it reports a name without a field.
    """
    kinds, rest = alternatives(annotation), location
    may_be_tag = _is_union(kinds)
    while rest and isinstance(document, dict):
        name, is_last = str(rest[0]), len(rest) == 1
        step: _Step | None
        if may_be_tag and not is_last and name in document.values():
            step = _Step(1, (), kinds)  # The tag of a union can also be the name of a field, as in `kind="file"` with `file`.
        elif not (is_extra and is_last) and (step := _field_step(kinds, document, rest, is_missing)):
            kinds = step.kinds
        elif rest[0] in document or (is_missing and is_last):
            kinds = [kind for each in kinds if _is_mapping(each) for kind in alternatives(item_annotation(each))]
            step = _Step(1, (name,), kinds)
        elif len(rest) == len(location) and not is_missing and (variants := _case_variants(document, name)):
            return (*path, variants[0])  # A `BaseSettings` has passed on an undeclared name in another case.
        elif len(rest) == len(location) and not path:  # The value is from another source, such as the environment.
            return (name,)
        else:  # pydantic also puts union tags and the names of union members into a location.
            step = _Step(1, (), kinds)
        path, document, rest = (*path, *step.names), value_at(document, step.names), rest[step.parts_count :]
        may_be_tag = bool(step.names) and _is_union(kinds)
    return path


def _is_union(kinds: list[Any]) -> bool:
    """Return whether pydantic puts the tag or the name of a member into the location. It does not for an optional model."""
    return sum(map(has_fields, kinds)) > 1


def _is_mapping(kind: Any) -> bool:
    return is_container(kind) and not has_fields(kind)


def _case_variants(table: Mapping[str, object], name: str) -> list[str]:
    return [each for each in table if each.lower() == name.lower()]


def _field_step(kinds: list[Any], table: Mapping[str, object], location: AliasPath, is_missing: bool) -> _Step | None:
    """Return the step to the field with which `location` begins. Return None if the table has no value for such a field."""
    for model, field, reported in _reported_fields(kinds, location):
        # Keep the reported name wherever it can be trusted. `model` may be the wrong member of a union, and its other aliases
        # would then lead to the value of another field.
        is_by_alias = pydantic_config(model).get("loc_by_alias", True)
        if is_missing and reported == location:
            return _Step(len(reported), names_of(reported if is_by_alias else _lookups(field)[0]), [])
        may_be_renamed = not is_by_alias or (is_settings(model) and len(_lookups(field)) > 1)
        names: Path = ()
        if not may_be_renamed and value_at(table, names_of(reported)) is not MISSING:
            names = names_of(reported)
        elif may_be_renamed or is_settings(model):
            names = _stored_names(model, field, table)
        if names:
            return _Step(len(reported), names, alternatives(field.annotation))
    return None


def _reported_fields(kinds: list[Any], location: AliasPath) -> Iterator[tuple[Any, Field, AliasPath]]:
    """Yield each model and field that `location` can begin with, and the parts of `location` that name the field."""
    for model in filter(has_fields, kinds):
        fields: tuple[Field, ...] = ()
        with suppress(Exception):  # pydantic may have resolved a forward reference that the class alone cannot resolve.
            fields = fields_of(model)
        is_by_alias = pydantic_config(model).get("loc_by_alias", True)
        for field in fields:
            for reported in _lookups(field) if is_by_alias else [(field.attribute,)]:
                if location[: len(reported)] == reported:
                    yield model, field, reported


def _lookups(field: Field) -> tuple[AliasPath, ...]:
    return field.lookups or (field.names,)


def _stored_names(model: Any, field: Field, table: Mapping[str, object]) -> Path:
    """Return the names that lead to the value that pydantic reads for a field, or () if the table has no such value."""
    paths = [names_of(path) for path in _lookups(field)]
    if is_settings(model) and not pydantic_config(model).get("case_sensitive"):
        paths = [(variant, *path[1:]) for path in paths for variant in _case_variants(table, path[0])]
    present = [path for path in dict.fromkeys(paths) if value_at(table, path) is not MISSING]
    plain = [path[0] for path in present if len(path) == 1]
    if is_settings(model) and plain and len(present) > 1:
        # The preferred name depends on the version of pydantic-settings, so ask it which of the values it passes on.
        arrived = collected(model, {name: name for name in plain})
        passed = [arrived.get(name) for name in field.names]
        preferred = next((name for name in passed if name in plain), None)
        present = [path for path in present if len(path) > 1 or path[0] == preferred] or present
    return present[0] if present else ()
