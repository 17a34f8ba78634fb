"""Unions of models: finds the member that the keys are meant for, and the keys that pydantic's choice would drop."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Union

from hraft.client.mirrors.settings.differences import parts_of
from hraft.client.mirrors.settings.documents import Document, Values
from hraft.client.mirrors.settings.libraries import by_pydantic
from hraft.client.mirrors.settings.models import MISSING, class_of, fields_of, is_model, pydantic_config, without_root_models
from hraft.client.mirrors.settings.paths import folders_of
from hraft.client.mirrors.settings.shapes import Shape, Table
from hraft.client.mirrors.settings.validation_errors import Mismatch

IS_DROPPED = "pydantic would choose a model of the union that has no such field; correct the values, or add a tag"


def choose_member(
    shape: Shape, values: Values, given: dict[str, object], environment: dict[str, object], default: object
) -> tuple[Table, dict[str, object]]:
    """Return the table that describes a folder, and the JSON (`given`) that applies to it.

    In a union, this is the model that the tag or the default instance names. Otherwise it has the fields of all members, and
    the library chooses. The variables of a `BaseSettings` (`environment`) come after the keys, but before the default.
    """
    if len(shape.tables) == 1:
        return shape.table(), given
    members = [shape.table(kind) for kind in shape.tables]
    tags = {name: value for name, value in environment.items() if _is_tag(name, value, members)}
    matching = [member for member in members if has_tag_of(member, values, tags | given)]
    # If several members match, the value belongs to an ordinary field that they share.
    if len(matching) == 1:
        [member] = matching
        if any(has_tag_of(other, {}, given) for other in members) and not has_tag_of(member, {}, given):
            return member, {}  # The keys have the tag of another model than the JSON.
        return member, given
    field_names = {key.partition("/")[0] for key in (*values, *environment)} & shape.table().slots.keys()
    for member in matching or members:
        if class_of(member.model) is type(default) and field_names <= member.slots.keys():
            return member, given
    return shape.table(), given


def _is_tag(name: str, value: object, members: list[Table]) -> bool:
    """Return whether several members have the field `name`, and `value` is a choice of at least one of them."""
    owners = [member for member in members if name in member.slots]
    return len(owners) > 1 and any(has_tag_of(owner, {}, {name: value}) for owner in owners)


def has_tag_of(member: Table, values: Values, given: Mapping[str, object]) -> bool:
    """Return whether a `Literal` or enum field of the member is set, and all such values are among their choices."""
    matches = []
    for name, slot in member.slots.items():
        tag = slot.shape
        if tag.choices and not tag.takes_text:
            value = tag.read(values[name]) if name in values else given.get(name, MISSING)
            if value is not MISSING:
                matches.append(value in tag.choices)
    return bool(matches) and all(matches)


def dropped_keys(document: Document, values: Values, instance: object) -> list[Mismatch]:
    """Return the errors that pydantic hides: if a model of a union rejects a value, it takes a model without that field.

    A key counts as unknown if the chosen model ignores it, and the union only has room for it in a mapping or as an extra value.
    """
    if not document.unions:
        return []
    results = {id(part): value for part, value in converted_parts(document.content, instance)}
    dropped = set()
    ignored = set()
    for folder, shape, table, content, with_environment in document.unions:
        chosen = _chosen_type(shape, with_environment, results.get(id(content)))
        if not is_model(chosen):
            continue
        kept = {name for field in fields_of(chosen) for name in field.names}
        if pydantic_config(chosen).get("extra") == "allow":
            # An extra value must be the stored text, but it was stripped if it was read for the field of another member.
            texts = {folder + name: text for name, text in content.items() if isinstance(text, str) and name not in kept}
            dropped |= {key for key, text in texts.items() if key in document.parsed and values[key].decode() != text}
            continue
        for name in _names_except(kept, content, table):
            if any(path[:-1] in table.slots for path in folders_of(f"{name}/")):
                dropped.add(folder + name)
            elif table.rest is not None:
                ignored.add(folder + name)
    document.unknown |= ignored
    # A duration may be the cause. Its error lets the next attempt parse it.
    unused = dropped | ignored
    durations = [key for key in document.unparsed if any(path[:-1] in unused for path in folders_of(f"{key}/"))]
    return [Mismatch(key, IS_DROPPED) for key in sorted(dropped.union(durations))]


def converted_parts(part: object, value: Any) -> Iterator[tuple[dict[str, object], Any]]:
    """Walk through a document and its instance together. Yield each dict, and the value that it has become.

    Lists are left out, because a validator may have sorted or filtered them.
    """
    if not isinstance(part, dict):
        return
    value = without_root_models(value)
    yield part, value
    kind: Any = type(value)
    inner_values = parts_of(value)
    if is_model(kind):
        inner_values = {name: inner_values.get(field.attribute) for field in fields_of(kind) for name in field.names}
    for name, inner_part in part.items():
        yield from converted_parts(inner_part, inner_values.get(name))


def _chosen_type(shape: Shape, content: object, result: object) -> Any:
    """Return the member of a union that pydantic has chosen for `content`, or None if that is unknown."""
    # If the members belong to the fields of several outer models, only the instance shows which of them were possible.
    if len(shape.annotations) > 1 and type(result) in map(class_of, shape.tables):
        return type(result)
    # Otherwise, let pydantic choose again, because a validator may have converted its choice into another member.
    try:
        return type(by_pydantic(Union[tuple(shape.tables)], content))  # noqa: UP007
    except Exception:  # The union may be valid only with a validator or the environment of an outer model.
        return None


def _names_except(kept: Collection[str], content: Mapping[str, object], table: Table, path: str = "") -> Iterator[str]:
    """Yield the names in `content` that are not `kept`. An `AliasPath` leads into nested dicts, and its name has slashes."""
    for name, value in content.items():
        if path + name in kept:
            continue
        if isinstance(value, dict) and f"{path}{name}/" in table.path_folders:
            yield from _names_except(kept, value, table, f"{path}{name}/")
        else:
            yield path + name
