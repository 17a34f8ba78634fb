"""Warns about shadowed settings in an import without --model.

A key that stays in the store can take precedence over a value from the file, or the other way round.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from typing import Final

from hraft.cli.importing.key_files.nested import NonString, Typed, listed
from hraft.cli.printing import Warn, quoted
from hraft.cli.store.bulk_write import batches
from hraft.client.client import Client
from hraft.client.errors import Forbidden
from hraft.client.results import TxnDone
from hraft.client.transactions import Compare, Comparison, Put, Txn, to_bytes

#: The most stored keys to read below a key that the file sets to null or to an empty table.
_READ_COUNT: Final = 100


async def warn_of_shadowed_keys(client: Client, values: Mapping[bytes, bytes], prefix: bytes, warn: Warn) -> None:
    """Warn about settings that are a single key in the store but separate keys in the file, or the other way round.

    For example, the file sets `db/port` while the store has a value at `db`. The opposite case is detected only where the file
    has null or an empty table. `values` holds the file's keys, with `prefix`.
    """

    def keys_above(key: bytes) -> Iterator[bytes]:
        while (key := key.rpartition(b"/")[0]) and key.startswith(prefix):
            yield key

    above = {each for key in values for each in keys_above(key)} - values.keys()
    existing = await keys_with_value(client, above)
    # Find the keys whose value is a non-empty JSON object. Its "{" is followed by a quote or white space, which sort before "#".
    tables = await _matching(client, existing, lambda key: [Compare(key).value > b"{", Compare(key).value < b"{#"])
    if below := {key: value for key, value in values.items() if not tables.isdisjoint(keys_above(key))}:
        warn(
            f"these keys are below a table that is stored as JSON: {listed(below)}; "
            "they take precedence over its entries, and are text in a field without a type; --model updates the table"
        )
    scalars = await _matching(client, existing - tables, lambda key: [Compare(key).value != b"null", Compare(key).value != b"{}"])
    hidden: dict[bytes, dict[bytes, bytes]] = {}
    for key, value in values.items():
        if isinstance(value, Typed) and len(value.path) > 1:
            for scalar in scalars.intersection(keys_above(key)):
                hidden.setdefault(scalar, {})[key] = value
    for key, below in hidden.items():
        warn(f"{quoted(key)} stays in the store, so a model ignores {listed(below)}; --prune or `hraft del` deletes it")
    empty = {key for key, value in values.items() if isinstance(value, NonString) and value in (b"null", b"{}")}
    without_keys = await _matching(client, empty, lambda key: [Compare(key + b"/", is_prefix=True).version == 0])
    for key in sorted(empty - without_keys):
        with suppress(Forbidden):
            page = await client.get_many(prefix=key + b"/", keys_only=True, limit=_READ_COUNT)
            if staying := {pair.key: b"" for pair in page.pairs if pair.lease is None and pair.key not in values}:
                warn(f"keys stay in the store, and take precedence over {quoted(key)}: {listed(staying)}; --prune deletes them")


async def keys_with_value(client: Client, keys: Collection[bytes]) -> set[bytes]:
    """Return the subset of `keys` that have a non-empty value in the store."""
    return await _matching(client, keys, lambda key: [Compare(key).value > b""])


async def _matching(client: Client, keys: Collection[bytes], condition: Callable[[bytes], list[Comparison]]) -> set[bytes]:
    """Return the keys for which `condition` holds in the store. The node evaluates it, so no values are transferred."""
    found = set()
    for batch in batches([Put(key, b"") for key in sorted(keys)]):
        names = [to_bytes(put.key) for put in batch]
        # Skip a batch that the user may not read. The user may have permission only for the file's own keys.
        with suppress(Forbidden):
            results = (await client.txn(then=[Txn(condition(name)) for name in names])).results
            found |= {name for name, done in zip(names, results, strict=True) if isinstance(done, TxnDone) and done.succeeded}
    return found
