"""The data that a restore uploads to the running cluster, as JSON lines.

    {"lease":{"lease":179906374247292,"ttl_seconds":9,"ends_without_keys":true}}
    {"key":{"key":"a","value":"1","create_revision":3,"mod_revision":179906374247292,"version":2,"lease":179906374247292}}
    {"user":{"user":"ada","role":"admin","password":"scrypt$...","index":9}}
    {"journal":{"prefix":"web/","changes_count":20,"size_bytes":8388608,"since_revision":7,"entries":1}}
    {"changes":[{"revision":12,"key":"web/a","old":"0","new":"1"}]}

A lease comes before its keys, and a journal before its changes. So unlike a snapshot, the data is consistent after every line,
and a node decodes each line when it arrives. A snapshot stores an unfinished upload in the same form. It also has the copies of
the surviving leases and keys, and a line `{"displaced":{"key":...}}` for each uploaded key whose place such a copy has taken.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from operator import attrgetter
from typing import Final, Self

import msgspec

from hraft.kv.commands import TO_THE_LAST
from hraft.kv.encoding import joined
from hraft.kv.journals import PrefixJournals
from hraft.kv.keyspace import Keyspace
from hraft.kv.records import Record
from hraft.kv.snapshot_lines import (
    ChangeLine,
    JournalLine,
    KeyLine,
    LeaseLine,
    UserLine,
    add_revision,
    change_line,
    journal_copy,
    key_line,
    lease_line,
    lease_of,
    record_of,
    start_journal,
    user_line,
)
from hraft.kv.users import User, user_of


class UploadLine(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """One line of an upload. Only one of its fields is set."""

    lease: LeaseLine | None = None
    key: KeyLine | None = None
    displaced: KeyLine | None = None
    user: UserLine | None = None
    journal: JournalLine | None = None
    #: All changes of one journal in one revision.
    changes: tuple[ChangeLine, ...] = ()


upload_lines: Final = msgspec.json.Decoder(UploadLine)


class Upload:
    """The data that has arrived so far. The revision of `keyspace` is the one that the store will have after the restore."""

    def __init__(self, keyspace: Keyspace) -> None:
        self.keyspace = keyspace
        self.users: dict[str, User] = {}
        #: The uploaded records that copies of surviving keys have replaced. A record returns if its key no longer survives.
        self.displaced: dict[bytes, Record] = {}

    def add(self, line: UploadLine) -> None:
        """Add the contents of a line. Raise ValueError if they contradict the earlier lines."""
        keyspace = self.keyspace
        if line.key is not None:
            self._add_key(line.key)
        elif line.displaced is not None:
            self._add_displaced(line.displaced)
        elif line.lease is not None:
            if line.lease.lease <= keyspace.leases.highest_id:
                raise ValueError("the leases must be in order")
            keyspace.leases.add(line.lease.lease, lease_of(line.lease))
        elif line.user is not None:
            self.users[line.user.user] = user_of(line.user, line.user.index)
        elif line.journal is not None:
            start_journal(keyspace.journals, line.journal, keyspace.revision)
        elif line.changes and keyspace.journals.prefixes:
            add_revision(keyspace.journals.by_prefix[keyspace.journals.prefixes[-1]], line.changes, keyspace.revision)
        else:
            raise ValueError("the line is empty, or its changes have no journal")

    def _add_key(self, line: KeyLine) -> None:
        key, keyspace = joined(line.key, line.key_base64), self.keyspace
        if line.lease:
            if keyspace.leases.get(line.lease) is None:
                raise ValueError("the key's lease is missing")
            keyspace.leases.attach(key, line.lease)
        if keyspace.table.place(key, record_of(line, keyspace.revision)) is not None:
            raise ValueError("the key occurs twice")

    def _add_displaced(self, line: KeyLine) -> None:
        leases = self.keyspace.leases
        if line.lease:
            if leases.get(line.lease) is None:
                raise ValueError("the key's lease is missing")
            leases.emptied.append(line.lease)
        self.displaced[joined(line.key, line.key_base64)] = record_of(line, self.keyspace.revision)


class UploadLines:
    """The encoded lines of an upload. They can be read once, in another thread, and later changes do not affect them."""

    def __init__(
        self, leases_and_keys: Iterable[UploadLine], users: Mapping[str, User], journals: PrefixJournals, lines_count: int = 0
    ) -> None:
        self._leases_and_keys = leases_and_keys
        self._leases_and_keys_count = lines_count
        self._users = sorted(users.items())
        self._journals = [journal_copy(journals.by_prefix[prefix]) for prefix in journals.prefixes]

    @classmethod
    def of(cls, upload: Upload) -> Self:
        """Return the lines from which `Upload.add` rebuilds an unfinished upload."""
        keyspace = upload.keyspace
        (leases_count, leases), records = keyspace.leases.as_of_now(), keyspace.table.range(b"", TO_THE_LAST)
        displaced = upload.displaced.copy()

        def leases_and_keys() -> Iterator[UploadLine]:
            for lease in leases:
                yield UploadLine(lease=lease_line(*lease))
            for key, record in records:
                yield UploadLine(key=key_line(key, record))
            for key in sorted(displaced):
                yield UploadLine(displaced=key_line(key, displaced[key]))

        return cls(leases_and_keys(), upload.users, keyspace.journals, leases_count + len(keyspace.table) + len(displaced))

    def count(self) -> int:
        revisions_count = sum(len({change.revision for change in changes}) for _, changes in self._journals)
        return self._leases_and_keys_count + len(self._users) + len(self._journals) + revisions_count

    def __iter__(self) -> Iterator[bytes]:
        encode = msgspec.json.Encoder().encode
        yield from map(encode, self._leases_and_keys)
        for _, user in self._users:
            yield encode(UploadLine(user=user_line(user)))
        for journal, changes in self._journals:
            yield encode(UploadLine(journal=journal))
            for _, of_revision in groupby(changes, attrgetter("revision")):
                yield encode(UploadLine(changes=tuple(map(change_line, of_revision))))
