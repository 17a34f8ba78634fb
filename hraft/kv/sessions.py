"""Client sessions, which make writes take effect exactly once (Section 6.3).

A client gives each write in its session a serial number. The session stores the result of the write, and returns that result if
the client retries the write. If the result has expired, the retry is rejected; the write is never applied again.

The number and the size of the stored results are limited. Only applied commands trigger expiry, so all nodes expire the same
sessions and results.

When the number of sessions or their total size exceeds its limit, the user who consumes the most is affected first. With too many
sessions, one of that user's sessions is closed: one that has had no write, or else the least recently used. With too large a
size, results are dropped from that user's largest sessions. So a user with many sessions or large results does not affect other
users.
"""

from hashlib import blake2b
from heapq import nlargest
from operator import attrgetter

import msgspec

from hraft.errors import SerialExpired, SerialReused, SessionExpired
from hraft.kv.results import NotDone, Result, encode_result
from hraft.limits import DEFAULTS, StoreLimits

#: Estimated memory of a result or a session in addition to its encoded size.
_OVERHEAD_BYTES = 128
#: When the stored results exceed their size limit, 1/32 of the limit is freed at once. This avoids frequent searches for the
#: largest sessions, which are slow.
_FREED_SHARE = 32


class StoredResult(msgspec.Struct, frozen=True):
    """The stored result of a write.

    `digest` is the hash of the command. It detects a client that reuses a serial number for a different command.
    """

    digest: bytes
    result: Result
    size_bytes: int


class Session:
    """A client session, with the results of its recent writes.

    `owner` is the user who opened the session, or "" without authentication. The sessions that a node opens for etcd locks always
    have a special owner. The results of all serial numbers up to `floor` have expired, and `answers` contains the results of
    higher serial numbers.

    `answers` is copy-on-write, because snapshots share it. `age` is the number of snapshots (calls of `Sessions.as_of_now`) that
    had been taken when `answers` was created. If another snapshot was taken since then, `answers` is copied before it is changed.
    """

    __slots__ = ("age", "answers", "answers_bytes", "floor", "owner")

    def __init__(self, floor: int, owner: str, age: int) -> None:
        self.floor = floor
        self.owner = owner
        self.age = age
        #: Results by serial, in the order in which the writes were applied.
        self.answers: dict[int, StoredResult] = {}
        self.answers_bytes = 0


class _UserUsage:
    """The sessions of one user, least recently used first, and the total size of their stored results.

    `unused` contains the ids of the sessions that have had no write yet, oldest first. It is used as an ordered set.
    """

    __slots__ = ("answers_bytes", "sessions", "unused")

    def __init__(self) -> None:
        self.sessions: dict[int, Session] = {}
        self.unused: dict[int, None] = {}
        self.answers_bytes = 0


class Sessions:
    """All client sessions, least recently used first. A session's id is the index of the log entry that opened it."""

    def __init__(self, store_limits: StoreLimits = DEFAULTS) -> None:
        self._sessions: dict[int, Session] = {}
        self._shares: dict[str, _UserUsage] = {}
        self._unused: dict[int, None] = {}
        self._size_bytes = 0
        self._age = 0
        self._limits = store_limits

    def __len__(self) -> int:
        return len(self._sessions)

    def owner(self, client: int) -> str | None:
        """Return the user that owns a session, or None if there is no such session. The owner never changes."""
        session = self._sessions.get(client)
        return None if session is None else session.owner

    def open(self, client: int, owner: str = "") -> None:
        """Open a session with the id `client`. If that exceeds the session limit, close another session."""
        self.restore(client, 0, owner)
        if len(self._sessions) > self._limits.sessions_count:
            self.close(self._session_to_close(client))

    def close(self, client: int) -> bool:
        """Close a session. Return False if it does not exist."""
        session = self._sessions.pop(client, None)
        if session is None:
            return False
        self._add_size(session, -session.answers_bytes)
        self._size_bytes -= _OVERHEAD_BYTES
        share = self._shares[session.owner]
        del share.sessions[client]
        self._unused.pop(client, None)
        share.unused.pop(client, None)
        if not share.sessions:
            del self._shares[session.owner]
        return True

    def answer(self, client: int, serial: int, line: bytes) -> Result | None:
        """Check whether a write is a retry. Return None if the write is new and must be applied now.

        Otherwise, return the stored result of the write, or a `NotDone` with the reason to reject it. `line` is the encoded
        command.
        """
        session = self._sessions.get(client)
        if session is None:
            detail = f"session {client} does not exist or has expired; it is unknown whether the write was done"
            return NotDone(SessionExpired.code, detail)
        known = session.answers.get(serial)
        if known is None:
            if serial > session.floor:
                return None
            detail = f"the result of write {serial} of session {client} has expired; it is unknown whether the write was done"
            return NotDone(SerialExpired.code, detail)
        self._mark_used(client, session)
        if known.digest != _digest(line):
            return NotDone(SerialReused.code, f"serial {serial} of session {client} was used for another command")
        return known.result

    def done(self, client: int, serial: int, line: bytes, result: Result) -> None:
        """Store the result of a write that was just applied.

        Do nothing if the write removed its own session. That happens if the write closed the session, or if it opened a new
        session that evicted this session.
        """
        session = self._sessions.get(client)
        if session is None:
            return
        self.restore_answer(client, serial, _digest(line), result)
        if len(session.answers) > self._limits.session_answers_count:
            lowest = session.floor + 1  # Clients number their writes consecutively, so this is usually the lowest serial.
            self._expire(session, lowest if lowest in session.answers else min(session.answers))
        self._mark_used(client, session)
        while self._size_bytes > self._limits.sessions_bytes and any(share.answers_bytes for share in self._shares.values()):
            self._expire_largest()

    # --- snapshots -------------------------------------------------------------------------------

    def as_of_now(self) -> list[tuple[int, int, str, dict[int, StoredResult]]]:
        """Return all sessions as (id, floor, owner, answers), least recently used first. Later changes do not affect the list."""
        self._age += 1
        return [(client, each.floor, each.owner, each.answers) for client, each in self._sessions.items()]

    def restore(self, client: int, floor: int, owner: str = "") -> None:
        """Add a session from a snapshot."""
        session = self._sessions[client] = Session(floor, owner, self._age)
        share = self._shares.setdefault(owner, _UserUsage())
        share.sessions[client] = session
        if not floor:
            self._unused[client] = share.unused[client] = None
        self._size_bytes += _OVERHEAD_BYTES

    def restore_answer(self, client: int, serial: int, digest: bytes, result: Result) -> None:
        """Add a result from a snapshot. Its session must have been added before."""
        size_bytes = _OVERHEAD_BYTES + len(encode_result(result))
        session = self._sessions[client]
        if client in self._unused:
            del self._unused[client], self._shares[session.owner].unused[client]
        self._writable_answers(session)[serial] = StoredResult(digest, result, size_bytes)
        self._add_size(session, size_bytes)

    # --- expiration ------------------------------------------------------------------------------

    def _mark_used(self, client: int, session: Session) -> None:
        for sessions in (self._sessions, self._shares[session.owner].sessions):
            del sessions[client]
            sessions[client] = session

    def _writable_answers(self, session: Session) -> dict[int, StoredResult]:
        """Return the session's results for modification. Copy them first if a snapshot may share them."""
        if session.age != self._age:
            session.answers, session.age = session.answers.copy(), self._age
        return session.answers

    def _add_size(self, session: Session, size_bytes: int) -> None:
        """Add `size_bytes`, which may be negative, to the result size totals of the session, its owner and all sessions."""
        session.answers_bytes += size_bytes
        self._shares[session.owner].answers_bytes += size_bytes
        self._size_bytes += size_bytes

    def _expire(self, session: Session, serial: int) -> None:
        session.floor = max(session.floor, serial)
        self._add_size(session, -self._writable_answers(session).pop(serial).size_bytes)

    def _session_to_close(self, newest: int) -> int:
        """Return the id of the session to evict when there are too many sessions.

        The session is chosen among those of the user with the most sessions. Sessions that have had no write are chosen first,
        and then the least recently used session. The session with the id `newest` is never chosen.
        """
        _, owner = max((len(share.sessions), owner) for owner, share in self._shares.items())
        sessions, unused = self._shares[owner].sessions, self._shares[owner].unused
        if len(sessions) == 1:  # Every user has only one session, so choose among the sessions of all users.
            sessions, unused = self._sessions, self._unused
        return next((client for client in unused if client != newest), next(iter(sessions)))

    def _expire_largest(self) -> None:
        """Free memory by expiring stored results of the user whose results take the most space.

        Go through that user's sessions, largest first, and halve the size of each session's results. Stop when enough memory is
        free, or when another user's results take more space.
        """
        goal_bytes = self._limits.sessions_bytes - self._limits.sessions_bytes // _FREED_SHARE
        (_, owner), *others = nlargest(2, ((share.answers_bytes, owner) for owner, share in self._shares.items()))
        share, others_bytes = self._shares[owner], others[0][0] if others else 0
        # The sort is stable. So sessions of equal size keep their order, which is the same on all nodes and after a restart.
        for session in sorted(share.sessions.values(), key=attrgetter("answers_bytes"), reverse=True):
            half_bytes = session.answers_bytes // 2
            for serial in sorted(session.answers):
                if session.answers_bytes > half_bytes:
                    self._expire(session, serial)
            if self._size_bytes <= goal_bytes or share.answers_bytes < others_bytes:
                return


def _digest(line: bytes) -> bytes:
    return blake2b(line, digest_size=8).digest()
