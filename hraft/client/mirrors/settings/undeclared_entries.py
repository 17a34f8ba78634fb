"""Keys that match no declared field. They are passed to the model anyway, because its code or an alias may read them.

`Document._offer` leaves a few of these keys out, such as those that the model is known to reject.

A JSON number, boolean, null, list or object arrives as the parsed value, and any other value as a string. So `false` becomes
False, but `off` remains a string.

A model with `extra="allow"` receives its extra values as strings, even if they are valid JSON, and a nested table is flattened
into names such as `tls/verify`. There is one exception. If a validator or an `AliasPath` fills a field from a key with a
different name, each extra value that is a JSON number, boolean, null or list arrives as the parsed value.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from hraft.client.mirrors.settings.models import MISSING, copied
from hraft.client.mirrors.settings.paths import value_at

_SCALAR = re.compile(r"true|false|null|-?[0-9][-+.0-9e]{0,30}")


class UndeclaredEntry(NamedTuple):
    """An entry of a settings document that no annotation describes, made from one key or from a folder of keys.

    The entry is passed to the model in case a validator, a custom `__init__` or an alias reads it. `put` and `withdraw` add and
    remove the entry, so that trial conversions can show whether the model reads it, ignores it or rejects it.
    """

    #: The model class that receives the entry.
    model: Any
    #: The dict that is passed to `model`, or a dict nested in that one (see `within`). The entry is `table[name]`.
    table: dict[str, object]
    name: str
    #: The key that corresponds to the entry, such as `db`.
    key: str
    #: The values that the entry is made of, by the rest of their key after `key`: "" for `db`, and "/port" for `db/port`. Empty
    #: if the entry is inside the JSON value of a key.
    values: Mapping[str, bytes]
    #: True if `name` is a declared field that has keys below it, although its annotation allows no nested dict.
    is_field: bool = False
    #: If this entry is nested in another `UndeclaredEntry` (see `leaves`), the names that lead to `table`.
    within: tuple[str, ...] = ()
    #: The value for `name` in the JSON of a parent key, or MISSING. The entry's own key replaces this value, and nested keys
    #: override single items of it.
    in_json: object = MISSING

    @property
    def keys(self) -> list[str]:
        return [self.key + rest for rest in self.values]

    @property
    def is_null(self) -> bool:
        return guessed(self.values.get("", b""), is_typed=True) is None

    def typed_keys(self) -> list[str]:
        """Return the keys whose values appear in the document as a type other than `str`."""
        found = {rest: value_at(self.table, (self.name, *rest.split("/")[1:])) for rest in self.values}
        return [self.key + rest for rest, value in found.items() if not isinstance(value, str)]

    def renamed(self, suffix: str) -> UndeclaredEntry:
        """Return a copy in which `suffix` is appended to each name that is not a declared field. The values are the same."""
        values = {"".join(f"/{name}{suffix}" for name in rest.split("/")[1:]): value for rest, value in self.values.items()}
        return self._replace(name=self.name if self.is_field else self.name + suffix, values=values)

    def leaves(self) -> list[UndeclaredEntry]:
        """Return a separate `UndeclaredEntry` for each key that is nested below this entry."""
        found = []
        for rest, value in self.values.items():
            *within, name = self.name, *rest.split("/")[1:]
            if within and isinstance(table := value_at(self.table, tuple(within)), dict):
                found.append(UndeclaredEntry(self.model, table, name, self.key + rest, {"": value}, within=tuple(within)))
        return found

    def put(self, is_typed: bool = True) -> None:
        """Add the entry to the document. If `is_typed` is false, numbers, booleans and null are left as strings."""
        if len(self.values) == 1 and "" in self.values:
            self.table[self.name] = guessed(self.values[""], is_typed)
            return
        if isinstance(self.in_json, dict):
            self.table[self.name] = copied(self.in_json)
        for rest in sorted(self.values):
            table, (*path, last) = self.table, (self.name, *rest.split("/")[1:])
            for name in path:
                if not isinstance(inner := table.setdefault(name, {}), dict):
                    break  # Skip this key: a parent key has a plain value, so nothing can be nested in it.
                table = inner
            else:
                table[last] = guessed(self.values[rest], is_typed)

    def withdraw(self) -> object:
        """Remove the entry from the document, and return its value, or MISSING if it was not there."""
        return self.table.pop(self.name, MISSING)


def by_name(offers: Iterable[UndeclaredEntry]) -> list[list[UndeclaredEntry]]:
    """Group undeclared entries by their model class and name, so that one trial conversion can test a whole group."""
    groups: dict[object, list[UndeclaredEntry]] = {}
    for offer in offers:
        groups.setdefault((id(offer.model), offer.within, offer.name), []).append(offer)
    return list(groups.values())


def guessed(value: bytes, is_typed: bool) -> object:
    """Guess the original value in the file from which `hraft import` has stored these bytes.

    JSON lists and objects are decoded. Numbers, booleans and null are decoded only if `is_typed` is true. Any other value is
    returned as a string, or as bytes if it is not UTF-8.
    """
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return value
    plain = text.lstrip("\ufeff").strip()
    is_structure = plain.startswith(("[", "{"))
    if is_structure or (is_typed and _SCALAR.fullmatch(plain)):
        with suppress(ValueError, RecursionError):
            found = json.loads(plain)
            # Decode a scalar only if it is written back unchanged: "1.10" may be a version, and must not become 1.1.
            if is_structure or json.dumps(found) == plain:
                return found
    return text
