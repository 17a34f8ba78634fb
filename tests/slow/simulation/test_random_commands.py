"""The generator of commands is compared with the declared types, so that nothing new stays untested."""

import types
import typing
from functools import cache
from random import Random

import msgspec

from hraft.kv.commands import Command, Once, Put, Transaction, decode_command
from hraft.kv.results import NotDone, Result
from hraft.kv.store import KeyValueStore
from hraft.limits import StoreLimits
from hraft.simulation.random_commands import RandomCommands

#: The store sets the first, and the decoder always sets the second.
NOT_IN_COMMANDS = {"User.index is not 0", "Once.line is b''"}


def declared(annotation, place, seen):
    """Yield what a value of this type can be: each member of a union or Literal, each field with and without its default."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Literal:
        yield from (f"{place} is {value!r}" for value in arguments)
    elif origin in (typing.Union, types.UnionType, tuple):
        for member in arguments:
            yield from declared(member, place, seen) if member is not Ellipsis else ()
    elif origin is typing.Annotated:
        yield from declared(arguments[0], place, seen)
    else:
        yield f"{place} has a {annotation.__name__}"
        if issubclass(annotation, msgspec.Struct) and annotation not in seen:
            seen.add(annotation)
            for field in msgspec.structs.fields(annotation):
                inner = f"{annotation.__name__}.{field.name}"
                yield from declared(field.type, inner, seen)
                if not field.required:
                    yield from (f"{inner} is {field.default!r}", f"{inner} is not {field.default!r}")


def found_in(value, place):
    """Yield what a value is, in the words of `declared`."""
    yield f"{place} is {value!r}"
    if isinstance(value, tuple):
        for item in value:
            yield from found_in(item, place)
        return
    yield f"{place} has a {type(value).__name__}"
    if isinstance(value, msgspec.Struct):
        for name, default in defaults_of(type(value)).items():
            inner, content = f"{type(value).__name__}.{name}", getattr(value, name)
            yield from found_in(content, inner)
            if content != default:
                yield f"{inner} is not {default!r}"


@cache
def defaults_of(kind):
    return {field.name: field.default for field in msgspec.structs.fields(kind)}


def applied(count):
    """Yield the decoded commands of one run, each with its result and the store."""
    commands, store = RandomCommands(Random(1)), KeyValueStore(StoreLimits(lease_slice_keys_count=1))
    for index in range(1, count):
        command = commands.command()
        line = commands.encode(command)
        result = store.apply(index, line)
        commands.applied(index, command, result)
        yield decode_command(line), result, store


def test_everything_declared_is_drawn():
    """Each command, operation and field, at each place where it may stand. Commands that the store refuses do not count."""
    found = set()
    for command, result, _ in applied(6_000):
        if not isinstance(result, NotDone):
            found.update(found_in(command, "the log"))
    assert NOT_IN_COMMANDS == set(declared(Command, "the log", set())) - found


def test_a_new_field_is_missed():
    """Otherwise the test above would pass for ever."""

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
