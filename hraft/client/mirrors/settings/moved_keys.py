"""Unknown keys that a validator moves into a union of models, where a mistake would select the wrong member or lose a value.

The document does not show where such a key ends up, so these functions compare its name with the fields of the members.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from hraft.client.mirrors.settings.differences import parts_of
from hraft.client.mirrors.settings.documents import Document, Values
from hraft.client.mirrors.settings.models import (
    Field,
    fields_of,
    has_before_validator,
    is_model,
    is_settings,
    without_root_models,
)
from hraft.client.mirrors.settings.paths import folders_of
from hraft.client.mirrors.settings.shapes import Shape, Table
from hraft.client.mirrors.settings.unions import IS_DROPPED, converted_parts, has_tag_of
from hraft.client.mirrors.settings.validation_errors import Mismatch

#: Instances are searched down to this depth, because they can contain themselves.
_DEPTH = 12


def may_belong_to_union(root: Shape, values: Values, mismatch: Mismatch) -> bool:
    """Return whether a name that pydantic has rejected is a field of a union's member.

    If the keys beside it have the tag of a member, only the fields of that member count.
    """
    shape = root
    for part in mismatch.location[:-1]:
        if (slot := shape.table().slots.get(str(part))) is None:
            break
        shape = slot.shape
    folder = folders_of(mismatch.key)[0]
    for members in _unions_in(shape):
        beside = {name: values[folder + name] for member in members for name in member.slots if folder + name in values}
        tagged = [member for member in members if has_tag_of(member, beside, {})]
        if any(mismatch.key.removeprefix(folder) in member.slots for member in tagged or members):
            return True
    return False


def _unions_in(outermost: Shape) -> Iterator[list[Table]]:
    """Yield the members of each union of models that a value of this shape can contain."""
    waiting = [outermost]
    seen = []
    while waiting:
        shape = waiting.pop()
        if shape.kinds in seen:
            continue
        seen.append(shape.kinds)
        with suppress(NameError):  # Keys cannot fill a class whose annotations cannot be evaluated.
            table = shape.table()
            if len(shape.tables) > 1:
                yield [shape.table(kind) for kind in shape.tables]
            waiting += [*shape.items, *(slot.shape for slot in table.slots.values())]
            if table.rest is not None:
                waiting.append(table.rest)


def dropped_moved_keys(document: Document, instance: object) -> list[Mismatch]:
    """Return an error for each unknown key that only another member of a union could take, if a validator has filled it."""
    keys = document.offered & document.parsed.keys()
    if not keys:
        return []
    taken: set[str] = set()
    of_other_members: set[str] = set()
    with suppress(NameError):
        for path, shape, value in _filled_by_validators(document, instance):
            taken |= {path + name for field in _fields(value) for name in field.names}
            if len(shape.tables) > 1 and not _has_tag_or_extras(value):
                of_other_members |= {path + name for name in shape.table().slots}

    def is_dropped(key: str) -> bool:
        endings = {key.removeprefix(folder) for folder in folders_of(key)}
        return bool(endings & of_other_members) and not endings & taken

    return [Mismatch(key, IS_DROPPED) for key in sorted(keys) if is_dropped(key)] if of_other_members else []


def _filled_by_validators(document: Document, instance: object) -> Iterator[tuple[str, Shape, Any]]:
    """Yield the models in the fields that are set although they have no keys, each with its folder below that field."""
    for content, value in converted_parts(document.content, instance):
        kind = type(value)
        # The `__init__` of a `BaseSettings` fills fields from the environment, which says nothing about unknown keys.
        has_own_init = getattr(kind, "__pydantic_custom_init__", False) and not is_settings(kind)
        if has_own_init or has_before_validator(kind):
            for field in _fields(value):
                has_keys = any(name.partition("/")[0] in content for name in field.names)
                if _is_set(value, field.attribute) and not has_keys:
                    yield from _models_in(Shape(field.annotation), getattr(value, field.attribute), "")


def _models_in(shape: Shape, value: Any, path: str) -> Iterator[tuple[str, Shape, Any]]:
    value = without_root_models(value)
    if path.count("/") > _DEPTH:
        return
    if is_model(type(value)):
        yield path, shape, value
        for field in _fields(value):
            if field.names and _is_set(value, field.attribute):
                yield from _models_in(Shape(field.annotation), parts_of(value).get(field.attribute), f"{path}{field.names[0]}/")
    elif isinstance(value, Mapping) and (rest := shape.table().rest) is not None:
        for name, item in value.items():
            yield from _models_in(rest, item, f"{path}{name}/")


def _fields(model: Any) -> tuple[Field, ...]:
    kind: Any = type(model)
    return fields_of(kind)


def _is_set(model: Any, attribute: str) -> bool:
    """Return whether a field was passed. Only a `BaseModel` records that, so all fields of other models count."""
    return attribute in getattr(model, "model_fields_set", [attribute])


def _has_tag_or_extras(member: Any) -> bool:
    table = Table([type(member)])
    tags = [slot for slot in table.slots.values() if slot.shape.choices and not slot.shape.takes_text]
    return table.has_extras or any(_is_set(member, tag.field.attribute) for tag in tags)
