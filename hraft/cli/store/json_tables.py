"""The tables that `hraft import --model` stores as JSON in one key, because separate keys would lose something.

A mirror reads the entries of a table without types, such as a `dict[str, Any]`, as text if each has a key, and it reads separate
keys in byte order. A JSON object keeps both the types and the order. Nested models keep their keys, because JSON would replace
their default instance.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from datetime import date, time
from functools import reduce
from operator import getitem
from typing import TYPE_CHECKING, Any, TypeAlias

import msgspec

from hraft import limits
from hraft.cli.store.key_files.entries import Warn, quoted
from hraft.cli.store.key_files.nested import NonString, Typed, finite, json_of

if TYPE_CHECKING:
    from hraft.client.mirrors.settings.reader import Findings

_Path: TypeAlias = tuple[str, ...]
#: Returns what the model finds in some keys, and reports nothing.
_Trial: TypeAlias = Callable[[Mapping[bytes, bytes]], "Findings"]


class Table(NonString):
    """A whole table as JSON."""

    #: The keys that its entries would have. In the store, these would take precedence.
    replaced_keys: frozenset[bytes] = frozenset()


def with_whole_tables(values: Mapping[bytes, bytes], prefix: bytes, trial: _Trial) -> dict[bytes, bytes]:
    """Return the keys of a file, with one `Table` for each mapping whose entries would lose their types. Keys have the prefix."""
    result = dict(values)
    nested = {key: value.path for key, value in values.items() if isinstance(value, Typed) and len(value.path) > 1}
    if not nested:
        return result
    findings = trial(values)
    doubted, mappings = _keys(findings.doubts), _keys(findings.mappings)
    paths = {path[:-1] for key, path in nested.items() if key in doubted}
    while paths:
        depth = max(map(len, paths))  # Tables of the same depth do not overlap, so one trial serves for all.
        deepest = {prefix + "/".join(path).encode(): path for path in sorted(paths) if len(path) == depth}
        paths = {path for path in paths if len(path) < depth}
        tables = _tables(result, deepest)
        # Within a table without types, JSON in the key of an inner table is text, too.
        findings = trial(_replaced(result, tables) | dict.fromkeys(tables, NonString(b"{}")))
        for key in _keys([*findings.doubts, *findings.unknown]).intersection(tables):
            if outer := tables.pop(key).path[:-1]:
                paths.add(outer)
        tables = {key: table for key, table in tables.items() if key + b"/" in mappings}
        # A `dict[str, str]` takes the text of a number, but not the number.
        while tables and (refused := _refused(trial(_replaced(result, tables))).intersection(tables)):
            tables = {key: table for key, table in tables.items() if key not in refused}
        result = _replaced(result, tables)
    return result


def with_tables_at(values: Mapping[bytes, bytes], prefix: bytes, paths: Collection[_Path]) -> dict[bytes, bytes]:
    """Return the keys of a file with a `Table` at each of these paths, unless the table is too large for one key."""
    result = dict(values)
    for depth in sorted(set(map(len, paths)), reverse=True):
        keys = {prefix + "/".join(path).encode(): path for path in sorted(paths) if len(path) == depth}
        result = _replaced(result, _tables(result, keys))
    return result


def _keys(names: Collection[str]) -> set[bytes]:
    return {name.encode("utf-8", "surrogateescape") for name in names}


def _refused(findings: Findings) -> set[bytes]:
    return _keys([error.keys[0] for error in findings.errors if len(error.keys) == 1])


def _replaced(values: Mapping[bytes, bytes], tables: Mapping[bytes, Table]) -> dict[bytes, bytes]:
    """Return the keys of a file with these tables in place of the keys of their entries."""
    replaced_keys = {key for table in tables.values() for key in table.replaced_keys}
    return {**{key: value for key, value in values.items() if key not in replaced_keys}, **tables}


def _tables(values: Mapping[bytes, bytes], paths: Mapping[bytes, _Path]) -> dict[bytes, Table]:
    """Return those tables at `paths`, which have the same length, that fit into their key."""
    members: dict[_Path, dict[bytes, Typed]] = {path: {} for path in paths.values()}
    depth = max(map(len, members), default=0)
    for key, value in values.items():
        if isinstance(value, Typed) and value.path[:depth] in members:
            members[value.path[:depth]][key] = value
    tables = {}
    for key, path in paths.items():
        if not members[path]:  # The table is within the JSON of another key.
            continue
        replaced_keys = set(members[path])
        for value in members[path].values():
            if isinstance(value, Table):
                replaced_keys |= value.replaced_keys
        root = next(iter(members[path].values())).root
        document = finite(reduce(getitem, path[1:], root), warn=lambda: None)  # The check of the model warns.
        table = Table(json_of(_with_times_as_text(document)))
        table.path, table.root, table.replaced_keys = path, root, frozenset(replaced_keys - {key})
        is_taken = key in values and key not in members[path]  # The file also has a name with slashes for this key.
        if not is_taken and len(table) <= limits.REQUEST_BODY_BYTES:
            tables[key] = table
    return tables


def _with_times_as_text(value: Any) -> Any:
    """Write dates and times as in a key of their own."""
    if isinstance(value, dict):
        return {name: _with_times_as_text(inner) for name, inner in value.items()}
    return value.isoformat() if isinstance(value, date | time) else value


def _entries(text: bytes) -> dict[str, msgspec.Raw] | None:
    """Return the entries of a JSON object as they are written, or None for anything else."""
    with suppress(ValueError, msgspec.DecodeError, RecursionError):
        return msgspec.json.decode(text, type=dict[str, msgspec.Raw])
    return None


def with_stored_entries(values: Mapping[bytes, bytes], stored: Mapping[bytes, bytes], warn: Warn) -> dict[bytes, bytes]:
    """Add the entries that only the store has to each table in JSON. Without --prune, they stay, like keys of their own."""
    result = dict(values)
    for key, table in values.items():
        if isinstance(table, NonString) and key in stored and (merged := _merged(stored[key], table)) != table:
            warn(f"the table {quoted(key)} keeps entries that are only in the store; --prune deletes them")
            result[key] = Table(merged)
    return result


def _merged(stored: bytes, new: bytes) -> bytes:
    stored_entries, entries = _entries(stored), _entries(new)
    if not stored_entries or entries is None:
        return new
    merged = {name: msgspec.Raw(_merged(bytes(stored_entries.get(name, b"")), bytes(item))) for name, item in entries.items()}
    return msgspec.json.encode(merged | {name: item for name, item in stored_entries.items() if name not in entries})


def replaced_keys_of(values: Mapping[bytes, bytes]) -> set[bytes]:
    """Return the keys that an import deletes even without --prune, because its tables have their entries."""
    return {key for value in values.values() if isinstance(value, Table) for key in value.replaced_keys}


def warn_of_hidden_entries(values: Mapping[bytes, bytes], kept: Collection[bytes], warn: Warn) -> None:
    """Warn of each key that stays in the store, and takes precedence over an entry of a `Table`."""
    entries = set()
    for key in replaced_keys_of(values):
        while key and key not in entries and key not in values:
            entries.add(key)
            key = key.rpartition(b"/")[0]
    for key in sorted(entries.intersection(kept)):
        warn(f"{quoted(key)} stays in the store, and takes precedence over the entry of the file; `hraft del` deletes it")
