"""Tables without types, such as a `dict[str, Any]`, in `hraft import --model`.

A mirror reads their entries as text if each has a key, but keeps the types of a JSON object in one key. Trials with the reader
of the model show which tables these are. Nested models keep their keys, because JSON would replace their default instance.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import msgspec

from hraft import limits
from hraft.cli.store.key_files.entries import Warn, quoted
from hraft.cli.store.key_files.nested import NonString, String, Typed, finite

if TYPE_CHECKING:
    from hraft.client.mirrors.settings.reader import Findings

_Path: TypeAlias = tuple[str, ...]
#: Returns what the model finds in some keys, and reports nothing.
_Trial: TypeAlias = Callable[[Mapping[bytes, bytes]], "Findings"]
#: A mapping takes a key with this name, and a model does not.
_NO_FIELD: Final = b"/-"


class Table(NonString):
    """A whole table as JSON."""

    #: The keys that its entries would have. In the store, these would take precedence.
    replaced_keys: frozenset[bytes] = frozenset()


def with_whole_tables(values: Mapping[bytes, bytes], prefix: bytes, trial: _Trial) -> dict[bytes, bytes]:
    """Return the keys of a file, with one `Table` for each mapping whose entries would lose their types. Keys have the prefix."""
    result = dict(values)
    nested = {key: value.path for key, value in values.items() if isinstance(value, Typed) and len(value.path) > 1}
    doubted = _keys(trial(values).doubts) if nested else set()
    paths = {path[:-1] for key, path in nested.items() if key in doubted}
    while paths:
        depth = max(map(len, paths))  # Tables of the same depth do not overlap, so one trial serves for all.
        deepest = {prefix + "/".join(path).encode(): path for path in sorted(paths) if len(path) == depth}
        paths = {path for path in paths if len(path) < depth}
        unknown = _keys(trial(result | {key + _NO_FIELD: b"0" for key in deepest}).unknown)
        tables = _tables(result, {key: path for key, path in deepest.items() if key + _NO_FIELD not in unknown})
        if not tables:
            continue
        # Within a table without types, JSON in the key of an inner table is text, too.
        findings = trial(_replaced(result, tables) | dict.fromkeys(tables, NonString(b"{}")))
        for key in _keys([*findings.doubts, *findings.unknown]).intersection(tables):
            if outer := tables.pop(key).path[:-1]:
                paths.add(outer)
        # A `dict[str, str]` takes the text of a number, but not the number.
        while tables and (refused := _refused(trial(_replaced(result, tables))).intersection(tables)):
            tables = {key: table for key, table in tables.items() if key not in refused}
        result = _replaced(result, tables)
    return result


def _keys(names: Collection[str]) -> set[bytes]:
    return {name.encode("utf-8", "surrogateescape") for name in names}


def _refused(findings: Findings) -> set[bytes]:
    return _keys([error.keys[0] for error in findings.errors if len(error.keys) == 1])


def _replaced(values: Mapping[bytes, bytes], tables: Mapping[bytes, Table]) -> dict[bytes, bytes]:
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
        document: dict[str, Any] = {}
        replaced_keys = set(members[path])
        for value in members[path].values():
            _insert(document, value.path[depth:], value)
            if isinstance(value, Table):
                replaced_keys |= value.replaced_keys
        table = Table(msgspec.json.encode(document))
        table.path, table.replaced_keys = path, frozenset(replaced_keys - {key})
        is_taken = key in values and key not in members[path]  # The file also has a name with slashes for this key.
        if not is_taken and len(table) <= limits.REQUEST_BODY_BYTES:
            tables[key] = table
    return tables


def _insert(document: dict[str, Any], path: _Path, value: Typed) -> None:
    entries = None if isinstance(value, String) else _entries(value)
    for name in path[:-1] if entries is None else path:
        document = document.setdefault(name, {})
    if entries is not None:
        document.update(entries)
    elif isinstance(value, String):
        document[path[-1]] = value.decode()
    elif value in (b"true", b"false", b"null"):
        document[path[-1]] = msgspec.Raw(value)
    else:
        document[path[-1]] = finite(msgspec.Raw(value), warn=lambda: None)  # The check of the model warns.


def _entries(text: bytes) -> dict[str, msgspec.Raw] | None:
    """Return the entries of a JSON object as they are written, or None for anything else."""
    with suppress(ValueError, msgspec.DecodeError, RecursionError):
        return msgspec.json.decode(text, type=dict[str, msgspec.Raw])
    return None


def with_stored_entries(values: Mapping[bytes, bytes], stored: Mapping[bytes, bytes], warn: Warn) -> dict[bytes, bytes]:
    """Add the entries that only the store has to each `Table`. Without --prune, they stay, as they do in keys of their own."""
    result = dict(values)
    for key, table in values.items():
        if isinstance(table, Table) and key in stored and (merged := _merged(stored[key], table)) != table:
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
