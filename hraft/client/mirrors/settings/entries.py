"""Groups the keys of one folder by the field or the mapping entry that they set."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from hraft.client.mirrors.settings.documents import Document, Values, guess_value
from hraft.client.mirrors.settings.models import MISSING
from hraft.client.mirrors.settings.paths import folders_of
from hraft.client.mirrors.settings.shapes import Slot, Table


@dataclass
class Entry:
    """Everything that sets one entry of a table."""

    #: The entry's value in the JSON of the table, or MISSING.
    in_json: object = MISSING
    #: The value of the entry's own key, such as `db`.
    own: bytes | None = None
    #: The values of the keys below that key, such as `{"port": b"1"}` for `db/port`.
    below: dict[str, bytes] = field(default_factory=dict)

    def stored_keys(self, key: str) -> list[str]:
        """Return the keys that set this entry, whose own key is `key`."""
        keys = [f"{key}/{rest}" for rest in self.below]
        return keys if self.own is None else [key, *keys]


def group_entries(document: Document, table: Table, folder: str, values: Values, given: Mapping[str, object]) -> dict[str, Entry]:
    """Return the entries of a table from its keys and its JSON (`given`). Record the keys without an effect in `document`."""
    entries = {name: Entry(item) for name, item in given.items()}
    nested = _names_of_nested_tables(table, values)
    for key, value in values.items():
        name = _entry_name(table, key, value, given, nested)
        if table.rest is not None and not name and key:
            document.unknown.add(folder + key)
            continue
        entry = entries.setdefault(name, Entry())
        if name == key:
            entry.own = value
        else:
            entry.below[key.removeprefix(f"{name}/")] = value
    for name, entry in list(entries.items()):
        if f"{name}/" in table.path_folders and table.declared(name) is None:
            _add_alias_paths(table, name, entry.in_json if entry.own is None else guess_value(entry.own), entries)
    _keep_one_name_per_field(document, table, folder, entries)
    return entries


def _add_alias_paths(table: Table, path: str, value: object, entries: dict[str, Entry]) -> None:
    """Add an entry for each field whose `AliasPath` leads into `value`, which is the JSON at `path`."""
    if not isinstance(value, dict):
        return
    for name, item in value.items():
        inner_path = f"{path}/{name}"
        if inner_path in table.slots:
            entries.setdefault(inner_path, Entry()).in_json = item
        elif f"{inner_path}/" in table.path_folders:
            _add_alias_paths(table, inner_path, item, entries)


def _entry_name(table: Table, key: str, value: bytes, given: Mapping[str, object], nested: set[str]) -> str:
    """Return the name of the entry that a key sets. It is usually the part before the first slash."""
    if table.path_folders:
        for folder in folders_of(f"{key}/")[:-1]:
            if folder[:-1] in table.slots:
                return folder[:-1]
    first = key.partition("/")[0]
    if table.rest is None or table.declared(first) is not None:
        return first
    if table.rest.is_any or not table.rest.tables:
        # In a mapping of plain values, the key `a/b` is an entry with that name, unless the JSON has a table `a`.
        leads_into_json = key not in given and isinstance(given.get(first), dict)
        return first if leads_into_json else key
    # In a mapping of tables, `text/html` can only be the name of an entry if that entry is None.
    is_none = value == b"null" and table.rest.read(value) is None
    return key if is_none and first not in nested else first


def _names_of_nested_tables(table: Table, values: Values) -> set[str]:
    """Return the entries of a mapping of tables that certainly exist, because they have their own key or a key for a field."""
    if table.rest is None or not table.rest.tables or b"null" not in values.values():
        return set()
    inner = table.rest.table()
    names = set()
    for key in values:
        name, *rest = key.split("/")
        if name and (not rest or inner.rest is not None or rest[0] in inner.slots):
            names.add(name)
    return names


def _keep_one_name_per_field(document: Document, table: Table, folder: str, entries: dict[str, Entry]) -> None:
    """If several entries set one field, keep the best: a key before JSON, then the first alias, then the exact case."""
    rankings: dict[Slot, list[tuple[bool, int, bool, str]]] = {}
    for name, entry in entries.items():
        if (declared := table.declared(name)) is not None:
            slot = table.slots[declared]
            is_only_json = entry.own is None and not entry.below
            rankings.setdefault(slot, []).append((is_only_json, slot.field.names.index(declared), name != declared, name))
    for ranking in rankings.values():
        best, *others = [rank[-1] for rank in sorted(ranking)]
        for name in others:
            if name in table.slots and not table.readers_of(name) <= rankings.keys():
                continue  # Another field has only this entry.
            entry = entries.pop(name)
            for key in entry.stored_keys(folder + name):
                document.hidden[key] = folder + best
            if entries[best].in_json is MISSING and entry.in_json is not MISSING:
                entries[best].in_json = entry.in_json
                document.names_in_json[folder + best] = name
