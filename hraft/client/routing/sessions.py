"""Exactly-once writes: a client session, and a serial number for each write (dissertation, section 6.3).

The first write opens the session. The cluster keeps the results of the newest SESSION_ANSWERS_COUNT serials, so a write waits
while one that is older by that many serials is still in progress. Writes get their serials in the order of their arrival.

Threads share a session without a lock, which an exception or a call in a signal handler could find held.
"""

from __future__ import annotations

import os
from contextlib import suppress
from itertools import count
from math import inf
from weakref import ref

from msgspec.structs import replace

from hraft import limits
from hraft.client.drivers.interface import Latch
from hraft.client.errors import ClientError, LeaseNotFound, OutcomeUnknown, Unavailable
from hraft.client.routing.caller import Caller
from hraft.client.routing.clusters import WRONG_CLUSTER, has_ids, has_same_ids
from hraft.client.routing.outcomes import is_from_stranger, is_result_of_all_attempts
from hraft.client.routing.scope import Scope
from hraft.client.wire.encoding import read_session
from hraft.client.wire.messages import IDEMPOTENCY_KEY, Request, Response, error_from, problem_document

#: If the cluster forgets so many new sessions at once, it has too many clients.
_NEW_SESSIONS_COUNT = 3
_EXPIRED = ("session_expired", "serial_expired", WRONG_CLUSTER)
_NOTHING = b'{"compare":[],"then":[],"else":[]}'


class _Session:
    """A session and its serials. Until it is open, only the oldest write goes on, to open it."""

    def __init__(self) -> None:
        self.client_id: str | None = None
        #: The cluster that has the session.
        self.cluster: str | None = None
        #: How many writes may be in progress after the oldest one.
        self.room = 0
        self.serials = count(1)
        self.waiting: dict[int, Latch] = {}
        #: The lowest serial in progress, and the higher ones that are done.
        self._oldest = 1
        self._done: dict[int, bool] = {}

    @property
    def last_admitted(self) -> int:
        """The highest serial whose write can begin before the cluster forgets the result of the oldest one in progress."""
        return self._oldest + self.room

    def finish(self, serial: int) -> None:
        self.waiting.pop(serial, None)
        self._done[serial] = True
        while self._done.pop(self._oldest, False):  # Only one thread gets each of them.
            oldest = self._oldest = self._oldest + 1
            if self.waiting and (woken := self.waiting.get(oldest + self.room)):
                woken.set()

    def wake_up_to(self, last_serial: float) -> None:
        for serial, woken in self.waiting.copy().items():
            if serial <= last_serial:
                woken.set()


class Sessions:
    """The current session of this client."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._session = _Session()
        _all.add(ref(self, _all.discard))

    async def write(self, request: Request, deadline: float, scope: Scope) -> Response:
        """Make a call that takes effect at most once, even if it is retried. Raises the errors of `Caller.call`.

        If another cluster has replaced the one of the session, the write is done there, unless it contains ids of the old one.
        """
        began_in, session, expired_count = self._caller.endpoints.cluster, self._session, 0
        try:
            while expired_count < _NEW_SESSIONS_COUNT:
                session = self._session
                response = await self._write_in(session, request, began_in, deadline, scope)
                if response is None:
                    continue
                if not _has_expired(response):
                    return response
                expired_count += 1
                self._give_up(session)
                if response.had_unknown_outcome:
                    # The write may have been done before the session expired. A new session cannot detect that.
                    call = f"{request.method} {request.path}"
                    raise OutcomeUnknown(f"the outcome of {call} is unknown: its session had expired before the retry")
            raise Unavailable(f"the cluster has more clients than the {limits.DEFAULTS.sessions_count} sessions that it can keep")
        except ClientError:
            raise
        except BaseException as error:
            # Ctrl-C, or the time limit of a task, can arrive between any two steps. A serial that stays in progress would stop
            # all later writes.
            if self._caller.driver.is_blocking or isinstance(error, KeyboardInterrupt):
                self._give_up(session)
            raise

    async def _write_in(
        self, session: _Session, request: Request, began_in: str | None, deadline: float, scope: Scope
    ) -> Response | None:
        """Send a write with the next serial. Return None if the session was given up before its turn."""
        serial = next(session.serials)
        try:
            has_to_wait = serial > session.last_admitted or session.client_id is None
            if serial > session.last_admitted and not await self._wait_for_room(session, serial, deadline, scope):
                return None
            if session.client_id is None:
                await self._open(session, deadline, scope)
            if not has_same_ids(began_in, session.cluster) and has_ids(request):
                raise LeaseNotFound("another cluster has replaced the one with this lease or revision", WRONG_CLUSTER)
            waited_until = scope.driver.seconds() if has_to_wait else None
            key = (IDEMPOTENCY_KEY, f"{session.client_id}/{serial}")
            keyed = replace(request, headers=(*request.headers, key), is_repeatable=True, cluster=session.cluster)
            response = await self._caller.call(keyed, deadline, scope=scope)
            # Another wrong login would count against the client.
            if response.had_unknown_outcome and response.status != 401 and not _has_expired(response):
                response = await self._settled(keyed, key, response, deadline, scope)
        finally:
            session.finish(serial)
        return replace(response, waited_until=waited_until) if has_to_wait else response

    async def _settled(self, keyed: Request, key: tuple[str, str], refusal: Response, deadline: float, scope: Scope) -> Response:
        """Try to learn the outcome of a write whose retry was refused before it reached the session.

        An earlier attempt may have been done, or may still be. An empty transaction with the same serial prevents that, which
        makes the refusal certain, or shows that it has happened. Without either, the refusal stays in doubt.
        """
        empty = replace(keyed, method="POST", path="/v1/txn", query="", headers=(key,), body=_NOTHING)
        with suppress(ClientError):
            probe = await self._caller.call(empty, deadline, scope=scope)
            if probe.status == 200 and not is_from_stranger(probe, {}):
                return replace(refusal, had_unknown_outcome=False)
            if problem_document(probe).get("code") == "serial_reused":
                response = await self._caller.call(keyed, deadline, scope=scope)
                if is_result_of_all_attempts(keyed, response):
                    return response
        return refusal

    async def close(self, scope: Scope) -> None:
        """Close the session, within the deadline of the scope."""
        self._give_up(session := self._session)
        if session.client_id is not None:
            request = Request("DELETE", f"/v1/sessions/{session.client_id}", is_write=True, cluster=session.cluster)
            await self._caller.call(request, scope.deadline, scope=scope)

    async def _wait_for_room(self, session: _Session, serial: int, deadline: float, scope: Scope) -> bool:
        """Wait until the write can begin. Return False if it needs a serial of the next session."""
        woken = session.waiting[serial] = scope.driver.latch()
        if session is self._session and serial > session.last_admitted:
            await scope.pause(deadline - scope.driver.seconds(), woken)
            scope.check()
            if not woken.is_set():
                is_open = session.client_id is not None
                reason = "older writes of this client are still in progress" if is_open else "no session was opened"
                raise Unavailable(f"deadline exceeded: {reason}")
        return session is self._session

    async def _open(self, session: _Session, deadline: float, scope: Scope) -> None:
        try:
            response = await self._caller.call(Request("POST", "/v1/sessions", body=b"", is_write=True), deadline, scope=scope)
        except OutcomeUnknown as error:
            scope.check()
            raise Unavailable(f"no response in time, nothing was written; last error: {self._caller.last_error}") from error
        if response.status >= 300:
            raise error_from(replace(response, had_unknown_outcome=False))  # An unused session does no harm.
        session.client_id, session.cluster = read_session(response.body), response.cluster
        session.room = limits.DEFAULTS.session_answers_count - 1
        session.wake_up_to(session.last_admitted)

    def _give_up(self, session: _Session) -> None:
        """Let later writes, and those that wait, use a new session."""
        if self._session is session:
            self._session = _Session()
        session.wake_up_to(inf)


#: Not a WeakSet, in whose callbacks an exception of a signal handler would be lost.
_all: set[ref[Sessions]] = set()


def _after_fork() -> None:
    """Begin with new sessions. The cluster would regard the writes of a child process as repetitions of those of its parent."""
    for reference in _all.copy():
        if (sessions := reference()) is not None:
            sessions._session = _Session()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def _has_expired(response: Response) -> bool:
    return response.status in (409, 421) and problem_document(response).get("code") in _EXPIRED
