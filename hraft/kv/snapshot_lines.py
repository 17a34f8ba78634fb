"""The lines for keys, leases, users and journals, which occur both in snapshots and in the upload of a restore.

The functions that read a line raise ValueError if it is invalid.
"""

from collections.abc import Iterable
from typing import Annotated

import msgspec
from msgspec import UNSET

from hraft.kv.commands import EnableHistory
from hraft.kv.encoding import Base64, Text, joined, optional, split, split_optional
from hraft.kv.journals import PrefixJournal, PrefixJournals, ValueChange
from hraft.kv.leases import Lease
from hraft.kv.records import Record
from hraft.kv.users import User, UserRecord, fields_of

Count = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
Positive = Annotated[int, msgspec.Meta(ge=1, le=2**63 - 1)]


class RecordLine(msgspec.Struct, forbid_unknown_fields=True, gc=False, kw_only=True, omit_defaults=True):
    value: Text = UNSET
    value_base64: Base64 = UNSET
    create_revision: Positive
    mod_revision: Positive
    version: Positive
    lease: Count = 0


class KeyLine(msgspec.Struct, forbid_unknown_fields=True, gc=False, kw_only=True, omit_defaults=True):
    # This repeats the fields of RecordLine, because inherited fields would be encoded before the key.
    key: Text = UNSET
    key_base64: Base64 = UNSET
    value: Text = UNSET
    value_base64: Base64 = UNSET
    create_revision: Positive
    mod_revision: Positive
    version: Positive
    lease: Count = 0


class LeaseLine(msgspec.Struct, forbid_unknown_fields=True, gc=False, omit_defaults=True):
    lease: Positive
    ttl_seconds: Positive
    owner: str = ""
    #: The lease has ended, but not all of its keys are deleted yet.
    ended: bool = False
    ends_without_keys: bool = False
    deadline_ms: Annotated[int, msgspec.Meta(ge=0)] = 0
    ticket: tuple[Positive, Positive] | None = None


class UserLine(UserRecord, kw_only=True):
    index: Positive


class JournalLine(msgspec.Struct, forbid_unknown_fields=True):
    prefix: Annotated[str, msgspec.Meta(min_length=1)]
    changes_count: Positive
    size_bytes: Positive
    since_revision: Count
    entries: Count


class ChangeLine(msgspec.Struct, forbid_unknown_fields=True, gc=False, omit_defaults=True):
    revision: Positive
    key: Text = UNSET
    key_base64: Base64 = UNSET
    old: Text = UNSET
    old_base64: Base64 = UNSET
    new: Text = UNSET
    new_base64: Base64 = UNSET
    had_lease: bool = False
    expires: bool = False
    user: str | None = None
    time_seconds: int | None = None


# --- keys, leases and users -----------------------------------------------------------------------


def key_line(key: bytes, record: Record) -> KeyLine:
    """Return the line of a key and its record."""
    key_text, key_base64 = split(key)
    value_text, value_base64 = split(record.value)
    return KeyLine(
        key=key_text,
        key_base64=key_base64,
        value=value_text,
        value_base64=value_base64,
        create_revision=record.create_revision,
        mod_revision=record.mod_revision,
        version=record.version,
        lease=record.lease,
    )


def record_line(record: Record | None) -> RecordLine | None:
    """Return a record as it occurs in an event of the history."""
    if record is None:
        return None
    value_text, value_base64 = split(record.value)
    return RecordLine(
        value=value_text,
        value_base64=value_base64,
        create_revision=record.create_revision,
        mod_revision=record.mod_revision,
        version=record.version,
        lease=record.lease,
    )


def record_of(line: RecordLine | KeyLine, revision: int) -> Record:
    create_revision, mod_revision, version = line.create_revision, line.mod_revision, line.version
    if not create_revision <= mod_revision <= revision:
        raise ValueError(f"expected create_revision <= mod_revision <= {revision} (the store's revision)")
    if version > mod_revision - create_revision + 1:
        raise ValueError("the version is higher than the revisions allow")
    return Record(joined(line.value, line.value_base64), create_revision, mod_revision, version, line.lease)


def lease_line(lease_id: int, lease: Lease, has_ended: bool) -> LeaseLine:
    return LeaseLine(
        lease_id, lease.ttl_seconds, lease.owner, has_ended, lease.ends_without_keys, lease.deadline_ms, lease.ticket
    )


def lease_of(line: LeaseLine) -> Lease:
    return Lease(line.ttl_seconds, line.owner, line.ends_without_keys, line.deadline_ms, line.ticket)


def user_line(user: User) -> UserLine:
    return UserLine(*fields_of(user), index=user.index)


# --- journals -------------------------------------------------------------------------------------


def journal_copy(journal: PrefixJournal) -> tuple[JournalLine, list[ValueChange]]:
    rule, entries = journal.rule, list(journal.entries.values())
    return JournalLine(rule.prefix, rule.changes_count, rule.size_bytes, journal.since_revision, len(entries)), entries


def change_line(entry: ValueChange) -> ChangeLine:
    texts = (*split(entry.key), *split_optional(entry.old), *split_optional(entry.new))
    return ChangeLine(entry.revision, *texts, entry.had_lease, entry.expires, entry.user, entry.time_seconds)


def _change_of(line: ChangeLine) -> ValueChange:
    key = joined(line.key, line.key_base64)
    old, new = optional(line.old, line.old_base64), optional(line.new, line.new_base64)
    return ValueChange(line.revision, key, old, new, line.had_lease, line.expires, line.user, line.time_seconds)


def start_journal(journals: PrefixJournals, line: JournalLine, store_revision: int) -> PrefixJournal:
    """Add an empty journal, and return it."""
    prefix = line.prefix.encode()
    if prefix in journals.by_prefix or line.since_revision > store_revision:
        raise ValueError("the journal occurs twice, or starts after the store's revision")
    if refusal := journals.enable(EnableHistory(line.prefix, line.changes_count, line.size_bytes), line.since_revision):
        raise ValueError(refusal)
    return journals.by_prefix[prefix]


def add_revision(journal: PrefixJournal, lines: Iterable[ChangeLine], store_revision: int) -> None:
    """Add the changes of one revision to a journal. There must be at least one."""
    changes = list(map(_change_of, lines))
    revision, prefix = changes[0].revision, journal.rule.prefix.encode()
    last_revision, _ = next(reversed(journal.entries), (journal.since_revision, b""))
    if not last_revision < revision <= store_revision or any(change.revision != revision for change in changes):
        raise ValueError("the entries of a journal must be in order")
    if len({change.key for change in changes if change.key.startswith(prefix)}) < len(changes):
        raise ValueError(f"revision {revision} has a key twice, or a key without the journal's prefix")
    journal.add(changes)
