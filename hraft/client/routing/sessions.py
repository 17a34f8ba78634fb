"""Exactly-once writes: a client session, and a serial number for each write (dissertation, section 6.3).

The first write opens the session. The cluster keeps the results of the newest SESSION_ANSWERS_COUNT serials, so a write waits
while one that is older by that many serials is still in progress. Writes get their serials in the order of their arrival.
"""

from __future__ import annotations

import os
import threading
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from weakref import WeakSet

from msgspec.structs import replace

from hraft import limits
from hraft.client.drivers.interface import Latch
from hraft.client.errors import ClientError, Closed, LeaseNotFound, OutcomeUnknown, Unavailable
from hraft.client.routing.caller import Caller
from hraft.client.routing.clusters import WRONG_CLUSTER, has_ids, has_same_ids
from hraft.client.routing.outcomes import is_from_stranger, is_result_of_all_attempts
from hraft.client.wire.encoding import read_session
from hraft.client.wire.messages import IDEMPOTENCY_KEY, Request, Response, error_from, problem_document

#: If the cluster forgets so many new sessions at once, it has too many clients.
_NEW_SESSIONS_COUNT = 3
_EXPIRED = ("session_expired", "serial_expired", WRONG_CLUSTER)
_NOTHING = b'{"compare":[],"then":[],"else":[]}'


@dataclass(eq=False)
class _Session:
    client_id: str
    #: The cluster that has the session.
    cluster: str | None = None
    next_serial: int = 1
    #: The serials in progress, lowest first.
    in_progress: dict[int, None] = field(default_factory=dict)

    @property
    def room(self) -> int:
        """The number of writes that can begin before the cluster forgets the result of the oldest one in progress."""
        oldest = next(iter(self.in_progress), self.next_serial)
        return limits.DEFAULTS.session_answers_count - (self.next_serial - oldest)

    def take(self) -> int:
        serial = self.next_serial
        self.next_serial += 1
        self.in_progress[serial] = None
        return serial


@dataclass(eq=False)
class _Turn:
    """A write that waits. Its serial is taken for it, so that no later write can take the room before it runs again."""

    woken: Latch
    taken: tuple[_Session, int] | None = None


class Sessions:
    """The current session of this client."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._begin()
        _all.add(self)

    def _begin(self) -> None:
        # Several threads can use a blocking client. Nothing is awaited while this is held.
        self._guard = threading.Lock()
        self._session: _Session | None = None
        self._is_opening = False
        #: The writes that wait for a session or for room, oldest first.
        self._waiting: deque[_Turn] = deque()

    async def write(self, request: Request, deadline: float) -> Response:
        """Make a call that takes effect at most once, even if it is retried. Raises the errors of `Caller.call`.

        If another cluster has replaced the one of the session, the write is done there, unless it contains ids of the old one.
        """
        began_in = self._caller.endpoints.cluster
        try:
            for _ in range(_NEW_SESSIONS_COUNT):
                session, serial = await self._take_serial(deadline)
                try:
                    if not has_same_ids(began_in, session.cluster) and has_ids(request):
                        raise LeaseNotFound("another cluster has replaced the one with this lease or revision", WRONG_CLUSTER)
                    key = (IDEMPOTENCY_KEY, f"{session.client_id}/{serial}")
                    keyed = replace(request, headers=(*request.headers, key), is_repeatable=True, cluster=session.cluster)
                    response = await self._caller.call(keyed, deadline)
                    # Another wrong login would count against the client.
                    if response.had_unknown_outcome and response.status != 401 and not _has_expired(response):
                        response = await self._settled(keyed, key, response, deadline)
                finally:
                    self._done(session, serial)
                if not _has_expired(response):
                    return response
                with self._guard:
                    if self._session is session:
                        self._session = None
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
                self._session, self._is_opening = None, False
                self._wake_up()
            raise

    async def _settled(self, keyed: Request, key: tuple[str, str], refusal: Response, deadline: float) -> Response:
        """Try to learn the outcome of a write whose retry was refused before it reached the session.

        An earlier attempt may have been done, or may still be. An empty transaction with the same serial prevents that, which
        makes the refusal certain, or shows that it has happened. Without either, the refusal stays in doubt.
        """
        empty = replace(keyed, method="POST", path="/v1/txn", query="", headers=(key,), body=_NOTHING)
        with suppress(ClientError):
            probe = await self._caller.call(empty, deadline)
            if probe.status == 200 and not is_from_stranger(probe, {}):
                return replace(refusal, had_unknown_outcome=False)
            if problem_document(probe).get("code") == "serial_reused":
                response = await self._caller.call(keyed, deadline)
                if is_result_of_all_attempts(keyed, response):
                    return response
        return refusal

    async def close(self, deadline: float) -> None:
        """Close the session."""
        session, self._session = self._session, None
        if session is not None:
            request = Request("DELETE", f"/v1/sessions/{session.client_id}", is_write=True, cluster=session.cluster)
            await self._caller.call(request, deadline)

    async def _take_serial(self, deadline: float) -> tuple[_Session, int]:
        """Return the session and the next serial. Open a session if there is none, and wait while it has no room."""
        with self._guard:
            session = self._session
            if session is not None and session.room > 0 and not self._waiting:
                return session, session.take()
        turn = _Turn(self._caller.driver.latch())
        try:
            with self._guard:
                self._waiting.append(turn)
            self._wake_up()
            return await self._wait_for(turn, deadline)
        except BaseException:
            self._stop_waiting(turn)
            raise

    async def _wait_for(self, turn: _Turn, deadline: float) -> tuple[_Session, int]:
        while True:
            with self._guard:
                if turn.taken is not None:
                    return turn.taken
                opens_session = self._session is None and not self._is_opening
                if opens_session:
                    self._is_opening = True
                else:
                    turn.woken = self._caller.driver.latch()
            if opens_session:
                try:
                    await self._open(deadline)
                finally:
                    self._is_opening = False
                self._wake_up()
                continue
            await turn.woken.wait(deadline - self._caller.driver.seconds())
            if not turn.woken.is_set() and turn.taken is None:
                reason = "no session was opened" if self._session is None else "older writes of this client are still in progress"
                raise Unavailable(f"deadline exceeded: {reason}")

    async def _open(self, deadline: float) -> None:
        try:
            response = await self._caller.call(Request("POST", "/v1/sessions", body=b"", is_write=True), deadline)
        except OutcomeUnknown as error:
            if self._caller.closed.is_set():
                raise Closed(self._caller.closed_reason) from error
            raise Unavailable(f"no response in time, nothing was written; last error: {self._caller.last_error}") from error
        if response.status >= 300:
            raise error_from(replace(response, had_unknown_outcome=False))  # An unused session does no harm.
        self._session = _Session(read_session(response.body), response.cluster)

    def _stop_waiting(self, turn: _Turn) -> None:
        """Remove a write that was cancelled or has failed. If it has got a serial in the meantime, give that back."""
        with self._guard:
            if turn.taken is not None:
                session, serial = turn.taken
                del session.in_progress[serial]
            elif turn in self._waiting:
                self._waiting.remove(turn)
        self._wake_up()

    def _done(self, session: _Session, serial: int) -> None:
        with self._guard:
            del session.in_progress[serial]
        self._wake_up()

    def _wake_up(self) -> None:
        """Give serials to as many waiting writes as there is room for, or wake up the first one to open a session."""
        woken = []
        with self._guard:
            session = self._session
            if session is None and self._waiting and not self._is_opening:
                woken.append(self._waiting[0].woken)
            while session is not None and self._waiting and session.room > 0:
                turn = self._waiting.popleft()
                turn.taken = session, session.take()
                woken.append(turn.woken)
        for latch in woken:
            latch.set()


_all: WeakSet[Sessions] = WeakSet()


def _after_fork() -> None:
    """Begin with new sessions. The cluster would regard the writes of a child process as repetitions of those of its parent."""
    for sessions in tuple(_all):
        sessions._begin()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def _has_expired(response: Response) -> bool:
    return response.status in (409, 421) and problem_document(response).get("code") in _EXPIRED
