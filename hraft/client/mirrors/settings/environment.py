"""Combines keys with the variables of a `BaseSettings`. Here, "variables" includes its .env files and its other sources.

pydantic-settings merges its sources by name. If a field has several names, and two sources use different ones, pydantic reads
only the name that it prefers. The functions take the values of the sources as `sources`, a list of nested dicts.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from hraft.client.mirrors.settings.libraries import collected
from hraft.client.mirrors.settings.models import Field, fields_of


def values_in(sources: Iterable[Any], names: Collection[str]) -> list[Any]:
    """Return the values that the sources have under any of these names."""
    found = []
    for source in sources:
        if isinstance(source, Mapping):
            found += [source[name] for name in names if name in source]
    return found


def with_fallbacks(value: Any, fallbacks: Iterable[object]) -> Any:
    """Add the entries that only `fallbacks` have to a dict, at any depth. Any other value stays as it is."""
    for fallback in fallbacks:
        if isinstance(value, dict) and isinstance(fallback, dict):
            value = fallback | {name: with_fallbacks(item, [fallback.get(name)]) for name, item in value.items()}
    return value


def hiding_name(sources: list[Any], field: Field, name: str, value: object) -> str | None:
    """Return a name that pydantic prefers to `name`, and under which the sources have another value for `field`, or None."""
    for preferred in field.names[: field.names.index(name)]:
        at_path = sources
        for part in preferred.split("/"):  # An `AliasPath` leads into nested dicts.
            at_path = values_in(at_path, [part])
        # Some versions of pydantic-settings return the key's own value under the preferred name.
        if any(other != value for other in at_path):
            return preferred
    return None


def unshared_names(field: Field, model: Any) -> list[str]:
    """Return the names of `field` that no other field of the model reads, for example as a fallback."""
    shared = {name for other in fields_of(model) if other.attribute != field.attribute for name in other.names}
    return [name for name in field.names if name not in shared]


def damaged_field(model: Any, arguments: Mapping[str, object]) -> Field | None:
    """Return a field that would get the value of neither its argument nor its variable from `model(**arguments)`, or None.

    If a field has an argument, pydantic-settings removes or overwrites its other names, even those that another field reads.
    """
    sharing = [field for field in fields_of(model) if unshared_names(field, model) != list(field.names)]
    their_names = {name for field in sharing for name in field.names}
    # Keep the other arguments, because a source may depend on one of them, for example to choose its file.
    variables = collected(model, {name: value for name, value in arguments.items() if name not in their_names})
    result = collected(model, arguments)
    if variables is None or result is None:
        return None
    for field in sharing:
        possible = values_in([arguments], field.names)[:1] + values_in([variables], field.names)[:1]
        actual, *_ = [*values_in([result], field.names), field.default]
        if possible and actual not in possible and not isinstance(actual, dict):  # A dict can be merged from both.
            return field
    return None
