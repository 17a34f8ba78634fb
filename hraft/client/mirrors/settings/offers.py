"""Keys for which hraft knows no field. The model gets them all the same, because a validator or an alias may read them."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from hraft.client.mirrors.settings.models import MISSING, copied
from hraft.client.mirrors.settings.paths import value_at

_SCALAR = re.compile(r"true|false|null|-?[0-9][-+.0-9e]{0,30}")


class Offer(NamedTuple):
    """A part of a document that no annotation describes."""

    #: The part is `table[name]`, and `table` is the document of `model`.
    model: Any
    table: dict[str, object]
    name: str
    #: The key that the part would have, and the keys that it is made of, without that beginning. There are none within JSON.
    key: str
    values: Mapping[str, bytes]
    #: Whether `name` is a field, whose annotation allows no table.
    is_field: bool = False
    #: For a part of another offer, the names that lead to `table`.
    within: tuple[str, ...] = ()
    #: What the JSON of an outer key has for `name`. The keys override single values of it.
    in_json: object = MISSING

    @property
    def keys(self) -> list[str]:
        return [self.key + rest for rest in self.values]

    @property
    def is_null(self) -> bool:
        return guessed(self.values.get("", b""), is_typed=True) is None

    def typed_keys(self) -> list[str]:
        """Return the keys whose values are in the document as something other than text."""
        found = {rest: value_at(self.table, (self.name, *rest.split("/")[1:])) for rest in self.values}
        return [self.key + rest for rest, value in found.items() if not isinstance(value, str)]

    def renamed(self, suffix: str) -> Offer:
        """Return the same values with a suffix for each name that is no field."""
        values = {"".join(f"/{name}{suffix}" for name in rest.split("/")[1:]): value for rest, value in self.values.items()}
        return self._replace(name=self.name if self.is_field else self.name + suffix, values=values)

    def leaves(self) -> list[Offer]:
        """Return an offer for each key in the table of this one."""
        found = []
        for rest, value in self.values.items():
            *within, name = self.name, *rest.split("/")[1:]
            if within and isinstance(table := value_at(self.table, tuple(within)), dict):
                found.append(Offer(self.model, table, name, self.key + rest, {"": value}, within=tuple(within)))
        return found

    def put(self, is_typed: bool = True) -> None:
        """Add the part to the document. Without `is_typed`, numbers, truth values and null stay text."""
        if len(self.values) == 1 and "" in self.values:
            self.table[self.name] = guessed(self.values[""], is_typed)
            return
        if isinstance(self.in_json, dict):
            self.table[self.name] = copied(self.in_json)
        for rest in sorted(self.values):
            table, (*path, last) = self.table, (self.name, *rest.split("/")[1:])
            for name in path:
                if not isinstance(inner := table.setdefault(name, {}), dict):
                    break  # A document cannot have both a value and a table.
                table = inner
            else:
                table[last] = guessed(self.values[rest], is_typed)

    def withdraw(self) -> object:
        """Remove the part from the document, and return it."""
        return self.table.pop(self.name, MISSING)


def by_name(offers: Iterable[Offer]) -> list[list[Offer]]:
    """Group the offers that have the same name in the instances of one model, so that one trial covers all of them."""
    groups: dict[object, list[Offer]] = {}
    for offer in offers:
        groups.setdefault((id(offer.model), offer.within, offer.name), []).append(offer)
    return list(groups.values())


def guessed(value: bytes, is_typed: bool) -> object:
    """Return what a file most likely had, if `hraft import` has written this value."""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return value
    plain = text.lstrip("\ufeff").strip()
    is_structure = plain.startswith(("[", "{"))
    if is_structure or (is_typed and _SCALAR.fullmatch(plain)):
        with suppress(ValueError, RecursionError):
            found = json.loads(plain)
            if is_structure or json.dumps(found) == plain:  # 1.10 can be a version.
                return found
    return text
