"""The generator of commands is compared with the declared types, so that nothing new stays untested."""

import typing
from itertools import chain
from random import Random

import pytest

from hraft.feature_level import SUPPORTED_LEVEL
from hraft.kv.commands import Command, Once, Put, Transaction, decode_command
from hraft.kv.results import NotDone, Result
from hraft.kv.store import KeyValueStore
from hraft.limits import StoreLimits
from tests.support.declared_commands import declared, found_in
from tests.worlds.nodes.random_commands import RandomCommands

pytestmark = pytest.mark.integration

#: The store sets the first, and the decoder always sets the second.
NOT_IN_COMMANDS = {"User.index is not 0", "Once.line is b''"}
#: The types allow these, but the decoder rejects them.
MISPLACED = {"Transaction.otherwise has a Join", "Once.command has a Withdraw"}


def applied(count, restores_share=0.0):
    """Yield the decoded commands of one run, each with its result and the store."""
    commands = RandomCommands(Random(1), level=SUPPORTED_LEVEL, restores_share=restores_share)
    store = KeyValueStore(StoreLimits(lease_slice_keys_count=1))
    for index in range(1, count):
        command = commands.command()
        line = commands.encode(command)
        result = store.apply(index, line)
        commands.applied(index, command, result)
        yield decode_command(line), result, store


def test_everything_declared_is_drawn():
    """Each command, operation and field, at each place where it may stand. Commands that the store refuses do not count."""
    found = set()
    for command, result, _ in chain(applied(12_000), applied(4_000, restores_share=0.05)):
        if not isinstance(result, NotDone):
            found.update(found_in(command, "the log"))
    assert NOT_IN_COMMANDS | MISPLACED == set(declared(Command, "the log", set())) - found


def test_a_new_field_is_missed():
    """`declared` finds a new command and its field. Otherwise the test above could never fail."""

    class Later(Put, frozen=True):
        delta: int = 0

    assert {"the log has a Later", "Later.delta is not 0"} <= set(declared(Command | Later, "the log", set()))


def test_each_kind_of_result_is_returned():
    """Except Refused, which only nodes of hraft 0.1 send."""
    kinds = {type(result).__name__ for _, result, _ in applied(1_000)}
    assert {"Refused"} == {kind.__name__ for kind in typing.get_args(Result)} - kinds


def test_puts_meet_each_kind_of_lease():
    """One that was granted, one that belongs to a time to live, and one that is gone."""
    kinds = set()
    for command, _, store in applied(1_000):
        simple = command.command if isinstance(command, Once) else command
        for put in simple.then if isinstance(simple, Transaction) else ():
            if isinstance(put, Put) and put.lease:
                lease = store.lease(put.lease)
                kinds.add(None if lease is None else lease.ends_without_keys)
    assert {None, False, True} == kinds
