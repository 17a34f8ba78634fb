"""Chooses the tables of a file that `hraft import --model` stores as JSON in one key. `json_tables` builds these keys.

A table is stored whole if its field is an `OrderedDict`, if the field gives its entries no types, or if the model would get
another value from separate keys, for example because a validator depends on the order.
"""

import re
from collections import Counter, OrderedDict
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Final, NamedTuple, TypeAlias

from hraft.cli.importing.json_tables import with_tables_at
from hraft.cli.importing.key_files.nested import NonString, String, Typed, listed
from hraft.cli.importing.model.changed_order import changed_order
from hraft.cli.importing.other_folders import text_of
from hraft.cli.printing import Warn
from hraft.client.mirrors.settings.documents import Document, looks_typed
from hraft.client.mirrors.settings.models import is_class
from hraft.client.mirrors.settings.paths import folders_of
from hraft.client.mirrors.settings.reader import Conversion
from hraft.client.mirrors.settings.shapes import EXTRA, Shape, Table

_Path: TypeAlias = tuple[str, ...]
#: Converts keys, which include the prefix, as a mirror would.
_Convert: TypeAlias = Callable[[Mapping[bytes, bytes]], Conversion]

#: The most tables that are tried one by one, because each trial converts all keys.
_TRIALS_COUNT: Final = 200
#: Matches values such as `1e3`, which are numbers in YAML 1.2, but strings in YAML 1.1, which PyYAML follows.
_STRING_FOR_PYYAML: Final = re.compile(rb"-?[0-9]+([eE][-+]|(\.[0-9]+)?[eE])[0-9]+")
_NOT_FINITE: Final = re.compile(rb"-?(inf|infinity|nan)", re.IGNORECASE)


class _FileTable(NamedTuple):
    """A table of the file that does not stand for a nested model."""

    path: _Path
    #: The values in the table, at any depth, by their keys.
    values: dict[bytes, Typed]
    #: The shape of the table's field. If it is `Any`, the field would get JSON as a string.
    shape: Shape
    #: How the model reads the table's entries, or None if only a validator turns them into the field's type.
    reading: Table | None
    has_nested_model: bool
    #: Whether some entries are JSON in the table's own key, because their names cannot be keys. These are read first.
    is_split: bool

    @property
    def is_ordered_dict(self) -> bool:
        return self.reading is not None and any(is_class(kind, OrderedDict) for kind in self.reading.kinds)

    @property
    def loses_types(self) -> bool:
        """Whether the entries have no declared types, and are more than plain strings."""
        if self.reading is None or self.reading.rest is None or not self.reading.rest.is_any:
            return False
        for value in self.values.values():
            if not isinstance(value, String) or looks_typed(value) or value.path[:-1] != self.path:
                return True
        return False

    @property
    def has_boolean_beside_text(self) -> bool:
        """Whether an entry such as `bool | str` is a boolean.

        Such a table is stored as JSON in one key. Separate keys would do for a mirror, but scripts read the table from that key.
        """
        if self.reading is None or self.reading.rest is None or self.has_nested_model:
            return False
        if not self.reading.rest.takes_text or self.reading.rest.is_only_text:
            return False
        return any(isinstance(value.in_file, bool) for value in self.values.values())

    def keeps_order(self, prefix: bytes, stored_keys: Collection[bytes]) -> bool:
        """Return whether the entries are in the byte order of their keys, in which `eu-west/host` comes before `eu/host`."""
        starts = []
        for value in self.values.values():
            key = prefix + "/".join(value.path[: len(self.path) + 1]).encode()
            starts.append(key if key in stored_keys else key + b"/")
        return starts == sorted(starts) and not self.is_split


def with_whole_tables(values: Mapping[bytes, bytes], prefix: bytes, convert: _Convert, warn: Warn) -> dict[bytes, bytes]:
    """Return the file's keys, with JSON in one key for each table that needs it. Warn of other tables that lose their order."""
    tables = list(_tables_of_file(values, prefix, convert(values).document))
    whole = []
    undecided = []
    unsorted = []
    for table in tables:
        if table.shape.is_any:
            continue
        if table.loses_types:
            _warn_of_exponents(table, warn)
            _warn_of_infinities(table, warn)
            whole.append(table.path)
        elif table.is_ordered_dict or table.has_boolean_beside_text:
            whole.append(table.path)
        elif not table.has_nested_model:
            undecided.append(table.path)
        elif not table.keeps_order(prefix, values):
            unsorted.append(table)
    whole += _tables_that_differ(with_tables_at(values, prefix, whole), prefix, undecided, convert)
    whole += _tables_with_order(with_tables_at(values, prefix, whole), prefix, unsorted, convert)
    to_store = with_tables_at(values, prefix, whole)
    _warn_of_order(tables, set(whole), prefix, to_store, warn)
    return to_store


def _tables_of_file(values: Mapping[bytes, bytes], prefix: bytes, document: Document) -> Iterator[_FileTable]:
    members: dict[_Path, dict[bytes, Typed]] = {}
    keys_counts: Counter[str] = Counter()
    for key, value in values.items():
        keys_counts.update(folders_of(text_of(key.removeprefix(prefix))))
        if isinstance(value, Typed):
            for length in range(1, len(value.path)):
                members.setdefault(value.path[:length], {})[key] = value
    # A union of a model and a mapping has fields, too, but its other entries belong to the mapping.
    models = {folder for folder, table in document.tables.items() if table.slots and table.rest in (None, EXTRA)}
    around_models = {outer for folder in models for outer in folders_of(folder)}

    for path, inner in members.items():
        folder = _folder(path)
        shape = _shape_at(path, document)
        if shape is None or shape is EXTRA:
            continue
        if folder in models:  # JSON would replace the model's default instance.
            continue
        if keys_counts[folder] != len(inner):  # The file also sets entries of the table with flat names, such as "a/b".
            continue
        is_split = prefix + "/".join(path).encode() in values
        yield _FileTable(path, inner, shape, document.tables.get(folder), folder in around_models, is_split)


def _folder(path: _Path) -> str:
    return "".join(f"{name}/" for name in path)


def _shape_at(path: _Path, document: Document) -> Shape | None:
    """Return the shape of the field or the entry at `path`, or None if the model has none."""
    key = "/".join(path)
    # An `AliasPath` spans several folders, so the enclosing table need not be the parent.
    folder = next((each for each in folders_of(key) if each in document.tables), None)
    if folder is None:
        return None
    outer = document.tables[folder]
    if name := outer.declared(key.removeprefix(folder)):
        return outer.slots[name].shape
    return outer.rest if folder == _folder(path[:-1]) else None


def _tables_that_differ(values: Mapping[bytes, bytes], prefix: bytes, paths: list[_Path], convert: _Convert) -> list[_Path]:
    """Return the paths of the tables that are valid as JSON, and then give the model another value than separate keys do."""
    if not paths:
        return []
    separate = convert(values)
    # Usually no table differs, and one conversion shows that.
    all_whole = convert(with_tables_at(values, prefix, paths))
    if not all_whole.wrong and not separate.differs_from(all_whole):
        return []
    differing = []
    for path in paths[:_TRIALS_COUNT]:
        whole = convert(with_tables_at(values, prefix, [path]))
        if not whole.wrong and separate.differs_from(whole):
            differing.append(path)
    return differing


def _tables_with_order(values: Mapping[bytes, bytes], prefix: bytes, tables: list[_FileTable], convert: _Convert) -> list[_Path]:
    """Return the paths of the tables whose order matters. Tables of models need this check instead of `_tables_that_differ`.

    As JSON, they can differ for another reason, because JSON replaces the default instances inside their models.
    """
    found: list[_Path] = []
    while tables:
        keys = with_tables_at(values, prefix, found)
        name = changed_order(convert(keys), [text_of(key.removeprefix(prefix)) for key in keys])
        shape = next((table.shape for table in tables if "/".join(table.path) == name), None)
        if shape is None:
            break
        # Take all tables of this field at once, because each search converts all keys several times.
        found += [table.path for table in tables if table.shape is shape]
        tables = [table for table in tables if table.shape is not shape]
    return found


def _warn_of_exponents(table: _FileTable, warn: Warn) -> None:
    """Name the YAML values such as the commit id `1e3`, which the application may have read as strings."""
    numbers = {}
    for key, value in table.values.items():
        is_from_yaml = bool(value.place)
        if is_from_yaml and isinstance(value, NonString) and _STRING_FOR_PYYAML.fullmatch(value):
            numbers[key] = value
    if numbers:
        warn(f"these values are stored as numbers: {listed(numbers)}; PyYAML reads them as strings, so put a string in quotes")


def _warn_of_infinities(table: _FileTable, warn: Warn) -> None:
    numbers = {key: value for key, value in table.values.items() if isinstance(value, NonString) and _NOT_FINITE.fullmatch(value)}
    if numbers:
        warn(f"JSON has no inf and nan, so these values are stored as strings: {listed(numbers)}")


def _warn_of_order(
    tables: list[_FileTable], whole: Collection[_Path], prefix: bytes, keys: Collection[bytes], warn: Warn
) -> None:
    reordered = {}
    for table in tables:
        is_in_json = any(table.path[:length] in whole for length in range(1, len(table.path) + 1))
        if not is_in_json and not table.keeps_order(prefix, keys):
            reordered[prefix + "/".join(table.path).encode()] = b""
    if reordered:
        advice = "if the order matters, declare the field as an OrderedDict"
        warn(f"these tables are read in byte order: {listed(reordered)}; {advice}")
