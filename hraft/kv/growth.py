"""How much a command can add to the size of the store. The leader decides with it what a full store still accepts."""

from __future__ import annotations

from collections.abc import Iterator

from hraft.kv.commands import Command, Once, Operation, Put, Set, SetMany, Transaction, decode_command
from hraft.kv.store import KeyValueStore
from hraft.kv.table import KEY_OVERHEAD_BYTES


def most_growth_bytes(line: bytes) -> int:
    """Return an upper bound for the growth of any store by an encoded command, without the cost of decoding it."""
    return len(line) + KEY_OVERHEAD_BYTES * line.count(b'"key')


def may_grow(store: KeyValueStore, line: bytes) -> bool:
    """Return whether a command may create a key or lengthen a value of this store, in any branch. Raises BadCommand."""
    for key, value in _pairs(decode_command(line)):
        record = store.get(key)
        if record is None or len(value) > len(record.value):
            return True
    return False


def _pairs(command: Command | Operation) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and values that a command may set."""
    if isinstance(command, Set) or (isinstance(command, Put) and not command.ignore_value):
        yield command.key, command.value
    elif isinstance(command, SetMany):
        yield from command.pairs
    elif isinstance(command, Once):
        yield from _pairs(command.command)
    elif isinstance(command, Transaction):
        for operation in (*command.then, *command.otherwise):
            yield from _pairs(operation)
