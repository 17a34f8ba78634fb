"""Journals: the latest changes of each key below the prefixes that an admin has named, with their user and time.

A journal is replicated state, like the watch history in `hraft.kv.history`. But no traffic outside its prefix can shorten a
journal, and it survives a compaction and a restore. A key with a lease counts as absent, so locks leave no entries.

Everything here determines the result of commands in the log, so it may only change with a new feature level.
"""

from collections.abc import Container, Iterable, Sequence
from typing import Final

import msgspec

from hraft.kv.commands import EnableHistory, stamp_of
from hraft.kv.history import Event

#: The estimated memory of an entry in addition to its key and values.
ENTRY_BYTES: Final = 512
#: The maximum size of all journals together.
TOTAL_BYTES: Final = 64 * 1024 * 1024
#: The refusal of a journal beyond `TOTAL_BYTES`. Do not reword it: sessions store it, so it is part of the replicated state.
NO_ROOM: Final = "all histories together can have at most 64 MiB; erase the history of another prefix first"


class ValueChange(msgspec.Struct, frozen=True, gc=False):
    """The change of one key's value. `old` or `new` is None if the key did not exist, or had a lease."""

    revision: int
    key: bytes
    old: bytes | None = None
    new: bytes | None = None
    had_lease: bool = False
    #: Whether the key has got a lease, as opposed to being deleted.
    expires: bool = False
    #: The user and the time are None if the command had no stamp. Without logins, the user is empty.
    user: str | None = None
    time_seconds: int | None = None

    @property
    def is_placeholder(self) -> bool:
        """Whether only the revision and the key remain, because the key has too many later entries."""
        return self.old is None and self.new is None

    @property
    def size_bytes(self) -> int:
        return ENTRY_BYTES + len(self.key) + len(self.old or b"") + len(self.new or b"")


def value_changes(events: Iterable[Event], user: str | None = None, time_seconds: int | None = None) -> list[ValueChange]:
    """Return a change for each event, except for those that keep a value, or that concern only a key with a lease."""
    changes = []
    for event in events:
        previous, record = event.previous, event.record
        old = None if previous is None or previous.lease else previous.value
        new = None if record is None or record.lease else record.value
        if old != new:
            had_lease = old is None and previous is not None
            expires = new is None and record is not None
            changes.append(ValueChange(event.revision, event.key, old, new, had_lease, expires, user, time_seconds))
    return changes


class PrefixJournal:
    """The entries of one prefix.

    An entry that exceeds the limit for its key becomes a *placeholder*. A placeholder stays for as long as its revision has a
    whole entry. Without placeholders, `hraft undo` would take the remaining entries for the complete revision.
    """

    def __init__(self, rule: EnableHistory, since_revision: int) -> None:
        self.rule = rule
        #: Changes up to this revision may be missing, because the journal did not exist or was full.
        self.since_revision = since_revision
        #: The entries by their revision and key, oldest first.
        self.entries: dict[tuple[int, bytes], ValueChange] = {}
        #: The revisions of each key's whole entries, oldest first.
        self.revisions_by_key: dict[bytes, tuple[int, ...]] = {}
        self.size_bytes = 0
        #: The time of the newest entry that was dropped for lack of room. It is only reported, and is not saved in snapshots.
        self.dropped_time_seconds: int | None = None
        self._keys_by_revision: dict[int, list[bytes]] = {}
        self._whole_counts: dict[int, int] = {}

    def add(self, changes: Sequence[ValueChange]) -> None:
        """Add the entries of one revision, and then drop what exceeds the limits."""
        revision = changes[0].revision
        keys = self._keys_by_revision[revision] = []
        self._whole_counts[revision] = len(changes)
        for change in changes:
            key = change.key
            keys.append(key)
            self.entries[revision, key] = change
            self.size_bytes += change.size_bytes
            if change.is_placeholder:  # It comes from a snapshot.
                self._whole_counts[revision] -= 1
                continue
            revisions = self.revisions_by_key[key] = (*self.revisions_by_key.get(key, ()), revision)
            if len(revisions) > self.rule.changes_count:
                self._drop_entry(revisions[0], key)
        if self.size_bytes > self.rule.size_bytes:
            self._drop_oldest_revisions()

    def _drop_entry(self, revision: int, key: bytes) -> None:
        if self._whole_counts[revision] == 1:
            self._drop_revision(revision)
            return
        placeholder = ValueChange(revision, key)
        self.size_bytes += placeholder.size_bytes - self.entries[revision, key].size_bytes
        self.entries[revision, key] = placeholder
        self.revisions_by_key[key] = self.revisions_by_key[key][1:]
        self._whole_counts[revision] -= 1

    def _drop_oldest_revisions(self) -> None:
        # Find the revisions in one pass. Each new iteration of a dict would skip over all the items that were deleted before.
        excess_bytes = self.size_bytes - self.rule.size_bytes
        revisions = {}
        for entry in self.entries.values():
            revisions[entry.revision] = True
            if entry.time_seconds is not None:
                self.dropped_time_seconds = entry.time_seconds
            excess_bytes -= entry.size_bytes
            if excess_bytes <= 0:
                break
        for revision in revisions:
            self._drop_revision(revision)
            self.since_revision = revision

    def _drop_revision(self, revision: int) -> None:
        """Drop all entries of a revision. Each whole entry among them must be the oldest whole entry of its key."""
        del self._whole_counts[revision]
        for key in self._keys_by_revision.pop(revision):
            entry = self.entries.pop((revision, key))
            self.size_bytes -= entry.size_bytes
            if not entry.is_placeholder and (later := self.revisions_by_key.pop(key)[1:]):
                self.revisions_by_key[key] = later


class PrefixJournals:
    """All journals of a store. No prefix begins with another one."""

    def __init__(self) -> None:
        self.by_prefix: dict[bytes, PrefixJournal] = {}
        #: The prefixes in byte order.
        self.prefixes: tuple[bytes, ...] = ()

    def enable(self, rule: EnableHistory, revision: int) -> str:
        """Start a journal after `revision`, unless the prefix has one. Return the reason for a refusal, or an empty string."""
        prefix = rule.prefix.encode()
        if prefix in self.by_prefix:
            return ""
        for other in self.prefixes:
            if prefix.startswith(other):
                return f"the prefix overlaps {other.decode()!a}, whose history already includes its keys"
            if other.startswith(prefix):
                return f"the prefix overlaps {other.decode()!a}, which has a history; choose another prefix, or erase that one"
        if rule.size_bytes + sum(each.rule.size_bytes for each in self.by_prefix.values()) > TOTAL_BYTES:
            return NO_ROOM
        self.by_prefix[prefix] = PrefixJournal(rule, revision)
        self.prefixes = tuple(sorted(self.by_prefix))
        return ""

    def erase(self, prefix: str) -> str:
        """End a journal, and drop its entries. Return the reason for a refusal, or an empty string."""
        if self.by_prefix.pop(prefix.encode(), None) is None:
            return not_recorded(prefix)
        self.prefixes = tuple(sorted(self.by_prefix))
        return ""

    def add(self, events: Sequence[Event], line: bytes, incremented_keys: Container[bytes]) -> None:
        """Record the events of one revision, except for increments. `line` is the encoded command that has caused them."""
        recorded: dict[bytes, list[Event]] = {}
        prefix = self.prefixes[0]
        for event in events:
            key = event.key
            if key.startswith(self.prefixes) and key not in incremented_keys:
                if not key.startswith(prefix):
                    prefix = next(filter(key.startswith, self.prefixes))
                recorded.setdefault(prefix, []).append(event)
        for prefix, own_events in recorded.items():
            if changes := value_changes(own_events, *stamp_of(line)):
                self.by_prefix[prefix].add(changes)


def not_recorded(prefix: str) -> str:
    """Return the reason why the history of a prefix without a journal cannot be erased."""
    return f"{prefix!a} is not a recorded prefix; `hraft history` lists these prefixes"
