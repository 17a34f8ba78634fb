"""Targets for log entries and the store: entries, commands, results and snapshots.

They find all types of commands and results automatically.
"""

from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any

from hraft.errors import BadCommand, BadMessage, FormatUnknown, HraftError, LogCorrupted
from hraft.kv.commands import BeginRestore, Command, FinishRestore, GrantLease, Set, UploadBackup, decode_command, encode_command
from hraft.kv.results import Result, decode_result, encode_result, result_of
from hraft.kv.store import KeyValueStore
from hraft.limits import StoreLimits
from hraft.raft.codec import (
    check_command,
    decode_entries,
    decode_entry,
    decode_snapshot,
    encode_entries,
    encode_snapshot,
    new_entry,
)
from hraft.raft.types import EntryKind, Snapshot
from tests.release.fuzz.target import Target, expect, same
from tests.release.fuzz.values import CONFIGURATIONS, entry, value_of, variants

#: A short history, so that its removal is tested as well.
_SMALL = StoreLimits(
    history_events_count=8,
    history_bytes=2000,
    sessions_count=3,
    session_answers_count=3,
    sessions_bytes=2000,
    restore_slice_count=1,
)
_USERS = (
    b'{"op":"user_set","user":"web","role":"write","tokens":["sha256$%b"],"keys":[{"access":"write","prefix":"web/"}]}'
    % (b"a" * 64),
    b'{"op":"user_set","user":"web","role":"read","replaces":1}',
    b'{"op":"user_remove","user":"web"}',
)
#: In this order, the commands leave a placeholder, a binary value and a deletion in a journal.
_JOURNAL = (
    b'{"op":"history_enable","prefix":"a","changes_count":1,"size_bytes":2000}',
    b'{"op":"set_many","pairs":[{"key":"a","value":"1"},{"key":"ab","value_base64":"/w=="}],"by":["ada",7]}',
    b'{"op":"delete","key":"a","by":["",8]}',
)
_UPLOAD = (
    b'{"lease":{"lease":900,"ttl_seconds":9,"ends_without_keys":true}}\n'
    b'{"key":{"key":"a/once","value":"1","create_revision":1,"mod_revision":900,"version":1,"lease":900}}\n'
)
#: In this order, the commands leave an incomplete line, a displaced key, and finally an origin and a gate.
_RESTORE: tuple[Command, ...] = (
    GrantLease(9),
    Set(b"a/once", b"2"),
    BeginRestore(1, 900, 900, 7, lineage="0123456789abcdef"),
    UploadBackup(1, 0, _UPLOAD[:80]),
    UploadBackup(1, 80, _UPLOAD[80:]),
    FinishRestore(1, len(_UPLOAD)),
    FinishRestore(1, len(_UPLOAD)),
)
#: Small, so that few keys need several leaves.
_SIZES = 4


# --- entries --------------------------------------------------------------------------------------


def _exactly(
    decode: Callable[[bytes], Any], encode: Callable[[Any], bytes], error: type[HraftError] = BadMessage
) -> Callable[[bytes], None]:
    """Decoded data must be encoded to the same bytes, because each entry has only one valid form."""

    def run(data: bytes) -> None:
        try:
            value = decode(data)
        except error:
            return
        same(data, encode(value), "the bytes of what was decoded")

    return run


def _settled(decode: Callable[[bytes], Any], encode: Callable[[Any], bytes], data: bytes, error: type[HraftError]) -> Any:
    """Return the decoded value, whose encoding must be stable; None for invalid input. Several inputs may have the same value."""
    try:
        value = decode(data)
    except error:
        return None
    own = encode(value)
    same(own, encode(decode(own)), "what was decoded, encoded and decoded again")
    return value


def _proposal(data: bytes) -> None:
    """A command that a node accepts from a peer must be an entry that every node can read."""
    try:
        check_command(data)
    except BadCommand:
        return
    made = new_entry(7, 3, EntryKind.COMMAND, data)
    same(made, decode_entry(made.line), "an entry with a command that was let in")


def _entry_samples() -> list[bytes]:
    random = Random("entries")
    return [entry(random.choice((1, 5, 2**63 - 1)), random.choice((1, 9)), random).line for _ in range(20)]


def _entries_samples() -> list[bytes]:
    random = Random("several entries")
    return [encode_entries(entry(5 + number, 2, random) for number in range(count)) for count in (0, 1, 2, 3, 5)]


# --- the store ------------------------------------------------------------------------------------


def _encode_command(command: Command) -> bytes:
    return encode_command(command)


def _command(data: bytes) -> None:
    _settled(decode_command, _encode_command, data, BadCommand)


def _result(data: bytes) -> None:
    value = _settled(decode_result, encode_result, data, BadMessage)
    if value is not None:
        same(value, result_of(encode_result(value)), "a result from another node")


def _store(data: bytes) -> None:
    """Apply the lines one after the other, like log entries."""
    store = KeyValueStore(_SMALL, _SIZES)
    for index, line in enumerate(data.split(b"\n")[:200], 1):
        try:
            result = store.apply(index, line)
        except FormatUnknown:  # A node stops here.
            break
        same(result, decode_result(encode_result(result)), f"the result of line {index}")
    check_snapshot(store)


def _snapshot(data: bytes) -> None:
    try:
        store = KeyValueStore(_SMALL, _SIZES).restored(data.split(b"\n"))
    except LogCorrupted:
        return
    check_snapshot(store)
    store.apply(2**62, b'{"op":"set","key":"a","value":"b"}')
    expect(store.get(b"a") is not None, "a restored store takes no more writes")


def check_snapshot(store: KeyValueStore) -> None:
    lines = list(store.snapshot())
    expect(not any(b"\n" in line for line in lines), "a line of a snapshot has a newline")
    same(lines, list(store.restored(lines).snapshot()), "the snapshot of what was restored")


def samples_of(kind: Any, encode: Callable[[Any], bytes], count: int = 4) -> list[bytes]:
    """Return some values of each type in a union, except those that its encoder rejects."""
    random = Random(str(kind))
    return [encode(value_of(variant, random)) for variant in variants(kind) for _ in range(count)]


def command_samples() -> list[bytes]:
    return [*samples_of(Command, _encode_command), *_USERS, *_JOURNAL]


def _store_samples() -> list[bytes]:
    """Return sequences of commands with existing ids, since leases and sessions are identified by log indexes."""
    commands = command_samples()
    random = Random("stories")
    stories = [b"\n".join(random.choices(commands, k=count)) for count in (3, 10, 30, 30)]
    stories += [b"\n".join(map(_encode_command, _RESTORE[:count])) for count in (4, 6, 7)]
    session = b'{"op":"session_open"}\n{"op":"once","client":1,"serial":1,"command":{"op":"set","key":"a","value":"1"}}'
    lease = b'{"op":"lease_grant","ttl_seconds":9}\n{"op":"txn","then":[{"op":"put","key":"a","value":"1","lease":1}]}'
    return [*commands, *stories, b"\n".join(_JOURNAL), session, lease, lease + b'\n{"op":"lease_expire","leases":[1,2]}']


def _snapshot_samples() -> list[bytes]:
    made = [b'{"store":1,"revision":3,"keys":1}\n{"key":"a","value":"1","create_revision":1,"mod_revision":3,"version":2}']
    for story in _store_samples():
        store = KeyValueStore(_SMALL, _SIZES)
        with suppress(FormatUnknown):
            for index, line in enumerate(story.split(b"\n"), 1):
                store.apply(index, line)
        made.append(b"\n".join(store.snapshot()))
    return sorted(set(made))


TARGETS = (
    Target("entry", "one line of the log", _exactly(decode_entry, lambda entry: entry.line), _entry_samples),
    Target("entries", "lines of the log", _exactly(decode_entries, encode_entries), _entries_samples),
    Target(
        "snapshot-description",
        "what a snapshot says of itself",
        _exactly(decode_snapshot, encode_snapshot),
        lambda: [encode_snapshot(Snapshot(2**63 - 1, 3, each)) for each in CONFIGURATIONS],
    ),
    Target("proposal", "a command that another node passes on", _proposal, command_samples),
    Target("command", "a command of the store", _command, command_samples),
    Target("result", "a result of the store", _result, lambda: samples_of(Result, encode_result)),
    Target("store", "commands, applied one after the other", _store, _store_samples),
    Target("store-snapshot", "the lines of the store's snapshot", _snapshot, _snapshot_samples),
)
