"""Finds a table of a file whose order matters to the model, but is lost because its entries are stored as separate keys.

A mirror reads separate keys in byte order. That matters for an `OrderedDict`, or for a validator that takes the first entry.
Where it can, `whole_tables` has already avoided the problem by storing the table as JSON.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from hraft.client.mirrors.settings.documents import Document
from hraft.client.mirrors.settings.paths import folders_of
from hraft.client.mirrors.settings.reader import Conversion
from hraft.client.mirrors.settings.shapes import EXTRA


def changed_order(conversion: Conversion, of_file: Iterable[str]) -> str | None:
    """Return the name of one such table, or None. `of_file` lists the file's keys in its own order, without the prefix."""
    ranks = _ranks_in_file(conversion, of_file)

    def order_matters(folders: list[str]) -> bool:
        keys = _reordered(conversion.values, [ranks[folder] for folder in folders])
        return bool(conversion.differs_from(conversion.in_order(keys)))

    folders = [folder for folder in ranks if list(ranks[folder].values()) != sorted(ranks[folder].values())]
    if conversion.wrong or not folders or not order_matters(folders):
        return None
    while len(folders) > 1:
        middle = len(folders) // 2
        folders = folders[:middle] if order_matters(folders[:middle]) else folders[middle:]
    return folders[0].removesuffix("/")


def _ranks_in_file(conversion: Conversion, of_file: Iterable[str]) -> dict[str, dict[str, int]]:
    """For the folder of each mapping, return its keys in byte order, with the position of each key's entry in the file."""
    positions: dict[tuple[str, str], int] = {}
    for position, key in enumerate(of_file):
        for entry in _entries_of(key, conversion.document):
            positions.setdefault(entry, position)

    ranks: dict[str, dict[str, int]] = {}
    for key in conversion.values:
        for folder, name in _entries_of(key, conversion.document):
            if (folder, name) in positions:
                ranks.setdefault(folder, {})[key] = positions[folder, name]
    return ranks


def _entries_of(key: str, document: Document) -> Iterator[tuple[str, str]]:
    """Yield the folder of each mapping that contains a key, and the name of the key's entry in that mapping."""
    for folder in folders_of(key):
        table = document.tables.get(folder)
        if table is not None and table.rest is not None and table.rest is not EXTRA:
            name = key.removeprefix(folder)
            yield folder, name.partition("/")[0] if table.rest.tables else name


def _reordered(keys: Iterable[str], ranks_of_tables: Iterable[Mapping[str, int]]) -> list[str]:
    """Sort the keys of each table by their ranks. They only swap places with each other, so other tables keep their order."""
    places = {key: place for place, key in enumerate(keys)}
    for ranks in ranks_of_tables:
        current = sorted(ranks, key=places.__getitem__)
        wanted = sorted(current, key=ranks.__getitem__)
        places |= {key: places[other] for key, other in zip(wanted, current, strict=True)}
    return sorted(places, key=places.__getitem__)
