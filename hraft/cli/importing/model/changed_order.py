"""Finds a table of a file whose order matters to the model, but is lost because its entries are stored as separate keys.

A mirror reads separate keys in byte order, or in the order of JSON that is already stored for their table. That matters for an
`OrderedDict`, or for a validator that takes the first entry. Where it can, `whole_tables` avoids the problem by storing the
table as JSON.
"""

from collections.abc import Iterable, Iterator, Mapping

from hraft.client.mirrors.settings.documents import Document
from hraft.client.mirrors.settings.paths import folders_of
from hraft.client.mirrors.settings.reader import Conversion
from hraft.client.mirrors.settings.shapes import EXTRA


class _Mapping:
    """The entries of one mapping, in the order of the file and in the order in which a mirror reads them."""

    def __init__(self, key: str, conversion: Conversion) -> None:
        self.key = key
        _, value = conversion.document.parsed.get(key, (None, None))
        #: The entries in the mapping's own key. A mirror reads them first, even if separate keys override their values.
        self.in_json: dict[str, object] = value if isinstance(value, dict) else {}
        #: The separate keys in byte order, each with the name of its entry.
        self.names: dict[str, str] = {}
        #: The position of each of the file's entries, by its name.
        self.positions: dict[str, int] = {}

    @property
    def may_lose_order(self) -> bool:
        positions = list(self.positions_of_keys().values())
        return bool(self.in_json) or positions != sorted(positions)

    def positions_of_keys(self) -> dict[str, int]:
        return {key: self.positions[name] for key, name in self.names.items() if name in self.positions}

    def json_in_order_of_file(self) -> dict[str, object]:
        """Return JSON with all entries, in the file's order. An entry that only has separate keys gets None as a placeholder."""
        entries = dict.fromkeys([*self.in_json, *self.names.values()]) | self.in_json
        positions = {name: position for name, position in self.positions.items() if name in entries}
        return {name: entries[name] for name in _reordered(entries, [positions])}


def changed_order(conversion: Conversion, of_file: Iterable[str]) -> str | None:
    """Return the name of one such table, or None. `of_file` lists the file's keys in its own order, without the prefix."""

    def order_matters(mappings: list[_Mapping]) -> bool:
        keys = _reordered(conversion.values, [each.positions_of_keys() for each in mappings])
        in_json = {each.key: each.json_in_order_of_file() for each in mappings if each.in_json}
        return bool(conversion.differs_from(conversion.in_order(keys, typed=in_json)))

    mappings = [each for each in _mappings(conversion, of_file) if each.may_lose_order]
    if conversion.wrong or not mappings or not order_matters(mappings):
        return None
    # Halve the mappings until one is left whose order matters.
    while len(mappings) > 1:
        middle = len(mappings) // 2
        mappings = mappings[:middle] if order_matters(mappings[:middle]) else mappings[middle:]
    return mappings[0].key


def _mappings(conversion: Conversion, of_file: Iterable[str]) -> list[_Mapping]:
    """Return the mappings for which the file has separate keys."""
    mappings: dict[str, _Mapping] = {}
    for position, key in enumerate(of_file):
        for folder, name in _entries_of(key, conversion.document):
            if folder not in mappings:
                mappings[folder] = _Mapping(folder.removesuffix("/"), conversion)
            mappings[folder].positions.setdefault(name, position)

    for key in conversion.values:
        for folder, name in _entries_of(key, conversion.document):
            if folder in mappings:
                mappings[folder].names[key] = name
    return list(mappings.values())


def _entries_of(key: str, document: Document) -> Iterator[tuple[str, str]]:
    """Yield the folder of each mapping that contains a key, and the name of the key's entry in that mapping."""
    for folder in folders_of(key):
        table = document.tables.get(folder)
        if table is not None and table.rest is not None and table.rest is not EXTRA:
            rest = key.removeprefix(folder)
            first = rest.partition("/")[0]
            name = first if f"{folder}{first}/" in document.tables else rest  # A name can contain a slash.
            if folder + name in document.locations.keys:  # The empty key that Consul creates for a folder is no entry.
                yield folder, name


def _reordered(keys: Iterable[str], positions_of_tables: Iterable[Mapping[str, int]]) -> list[str]:
    """Sort the keys of each table by their positions in the file. They only swap with each other, so other keys don't move."""
    indexes = {key: index for index, key in enumerate(keys)}
    for positions in positions_of_tables:
        current = sorted(positions, key=indexes.__getitem__)
        wanted = sorted(current, key=positions.__getitem__)
        indexes |= {key: indexes[other] for key, other in zip(wanted, current, strict=True)}
    return sorted(indexes, key=indexes.__getitem__)
