"""Finds the tables of a file whose order matters to the model, but is lost because their entries are stored as separate keys.

A mirror reads separate keys in byte order. That matters for an `OrderedDict`, and for a validator that takes the first entry,
for example. `whole_tables` avoids the problem where it can, by storing the table as JSON.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

from hraft.client.mirrors.settings.models import is_class
from hraft.client.mirrors.settings.paths import folders_of
from hraft.client.mirrors.settings.reader import Conversion
from hraft.client.mirrors.settings.shapes import EXTRA, Table

#: The most tables that are tried one by one, because each trial converts all keys.
_TRIALS_COUNT: Final = 200


def changed_order(conversion: Conversion, names: Iterable[str]) -> list[str]:
    """Return the names of these tables. `names` lists the file's keys in its own order, without the prefix."""
    tables = conversion.document.tables
    names = [name for name in names if name in conversion.values]
    keys_by_folder: dict[str, list[str]] = {}
    for name in names:
        for folder in folders_of(name):
            if folder in tables and tables[folder].rest not in (None, EXTRA):
                keys_by_folder.setdefault(folder, []).append(name)

    changed = []
    doubtful = []
    for folder, keys in keys_by_folder.items():
        if _entries(tables[folder], folder, keys) == _entries(tables[folder], folder, sorted(keys)):
            continue
        if is_ordered_dict(tables[folder]):
            changed.append(folder)
        else:
            doubtful.append(folder)

    # Usually no validator depends on the order, and one conversion shows that.
    if doubtful and not conversion.wrong and conversion.differs_from(conversion.starting_with(names)):
        for folder in doubtful[:_TRIALS_COUNT]:
            if conversion.differs_from(conversion.starting_with(keys_by_folder[folder])):
                changed.append(folder)
    return [folder.removesuffix("/") for folder in changed]


def is_ordered_dict(table: Table) -> bool:
    return any(is_class(kind, OrderedDict) for kind in table.kinds)


def _entries(table: Table, folder: str, keys: list[str]) -> list[str]:
    """Return the names of the entries that these keys set, in the same order."""
    names = [key.removeprefix(folder) for key in keys]
    if table.rest is not None and table.rest.tables:
        names = [name.partition("/")[0] for name in names]
    return list(dict.fromkeys(names))
