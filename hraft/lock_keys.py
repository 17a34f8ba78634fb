"""How locks are stored: each client that holds or waits for one has a key, which ends with its lease.

Clients store there who they are. Those of hraft 0.1 and of etcd do not, so of them only the lease is known.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime, timezone
from typing import Final, Literal, TypeAlias

import msgspec

Kind: TypeAlias = Literal["lock", "election"]

#: Longer values were not written by a client of hraft.
_HOLDER_BYTES: Final = 16 * 1024
#: How much of each text is shown.
_TEXT_CHARACTERS_COUNT: Final = 200
#: The end of the year 9999.
_LAST_SECONDS: Final = 253_402_300_799


class LockHolder(msgspec.Struct, frozen=True):
    """The program that holds a lock, as it describes itself. Unknown fields are empty.

    `program` is its name without arguments, which may contain secrets. `since_seconds` is the Unix time by its clock. `limit`
    is the number of holders that it has allowed.
    """

    host: str = ""
    user: str = ""
    program: str = ""
    process_id: int = 0
    since_seconds: float = 0.0
    description: str = ""
    limit: int = 1

    def __str__(self) -> str:
        """Describe the holder in one line, such as `ada on web1: backup.sh (process 4711), since 2026-12-31 23:59:59 UTC`."""
        if not self.host:
            return shown(self.description) or "another client"
        process = f"process {self.process_id}"
        what = f"{self.description} ({self.program}, {process})" if self.description else f"{self.program} ({process})"
        return f"{shown(self.user)} on {shown(self.host)}: {shown(what)}{self._since()}"

    def _since(self) -> str:
        if not 0 < self.since_seconds <= _LAST_SECONDS:
            return ""
        return f", since {datetime.fromtimestamp(int(self.since_seconds), timezone.utc):%Y-%m-%d %H:%M:%S} UTC"


_decoder: Final = msgspec.json.Decoder(LockHolder)


def read_holder(value: bytes) -> LockHolder:
    """Return who has stored this value in the key of a lock. Of other values, the beginning is the description."""
    if value[:1] == b"{" and len(value) <= _HOLDER_BYTES:
        try:
            holder = _decoder.decode(value)
        except (msgspec.MsgspecError, ValueError, RecursionError):
            holder = LockHolder()
        if holder.host:
            texts = {name: getattr(holder, name)[:_TEXT_CHARACTERS_COUNT] for name in ("host", "user", "program", "description")}
            return msgspec.structs.replace(holder, **texts)
    return LockHolder(description=value[: 4 * _TEXT_CHARACTERS_COUNT].decode("utf-8", "replace")[:_TEXT_CHARACTERS_COUNT])


def write_holder(holder: LockHolder, limit: int) -> bytes:
    """Return the value for the key of a lock. It is short enough for `read_holder`, which must not miss the limit."""
    description = holder.description[:_TEXT_CHARACTERS_COUNT]
    return msgspec.json.encode(msgspec.structs.replace(holder, description=description, limit=limit))


def holders_count(values: Iterable[bytes]) -> int:
    """Return how many clients hold a lock, given the values of its queue in order. Only equal limits share a lock."""
    count = limit = 0
    for value in values:
        own_limit = read_holder(value).limit
        if count and own_limit != limit:
            break
        count, limit = count + 1, own_limit
        if count >= limit:
            break
    return count


def shown(text: str) -> str:
    """Return a text of another user with escapes for everything that cannot be seen, such as control characters."""
    return "".join(character if character.isprintable() else repr(character)[1:-1] for character in text)


def lock_of(key: bytes, lease: int) -> tuple[bytes, Kind] | None:
    """Return the name and the kind of the lock to which a key with this lease belongs, or None if it is none.

    Besides hraft's clients, this knows those of etcd (`etcdctl lock`, `etcdctl elect`, python-etcd3) and Patroni.
    """
    name, slash, last = key.rpartition(b"/")
    if not slash:
        return None
    if last == b"lock-%016x" % lease or last == b"%x" % lease:
        return name, "lock"
    if last in (b"leader-%016x" % lease, b"leader"):
        return name, "election"
    return (key, "lock") if name == b"/locks" else None
