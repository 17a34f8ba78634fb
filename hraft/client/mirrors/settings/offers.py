"""Keys for which hraft knows no field. The model gets them all the same, because a validator or an alias may read them."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from hraft.client.mirrors.settings.models import MISSING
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

    @property
    def keys(self) -> list[str]:
        return [self.key + rest for rest in self.values]

    def typed_keys(self) -> list[str]:
        """Return the keys whose values are in the document as something other than text."""
        found = {rest: value_at(self.table, (self.name, *rest.split("/")[1:])) for rest in self.values}
        return [self.key + rest for rest, value in found.items() if not isinstance(value, str)]

    def put(self, is_typed: bool = True) -> None:
        """Add the part to the document. Without `is_typed`, numbers, truth values and null stay text."""
        if len(self.values) == 1 and "" in self.values:
            self.table[self.name] = _guessed(self.values[""], is_typed)
            return
        for rest in sorted(self.values):
            table, (*path, last) = self.table, (self.name, *rest.split("/")[1:])
            for name in path:
                if not isinstance(inner := table.setdefault(name, {}), dict):
                    break  # A document cannot have both a value and a table.
                table = inner
            else:
                table[last] = _guessed(self.values[rest], is_typed)

    def withdraw(self) -> object:
        """Remove the part from the document, and return it."""
        return self.table.pop(self.name, MISSING)


def _guessed(value: bytes, is_typed: bool) -> object:
    """Return what a file most likely had, if `hraft import` has written this value."""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return value
    is_structure = text.startswith(("[", "{"))
    if is_structure or (is_typed and _SCALAR.fullmatch(text)):
        with suppress(ValueError, RecursionError):
            found = json.loads(text)
            if is_structure or json.dumps(found) == text:  # 1.10 can be a version.
                return found
    return text
