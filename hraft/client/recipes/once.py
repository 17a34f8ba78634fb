"""`JobRun`: a job that runs once for each period in the whole cluster.

The key `JOB/once` contains the latest period that is done. A client runs the job, and sets this key, while it holds the lock with
the same name.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from itertools import count
from types import TracebackType

from hraft.client.calls import Calls
from hraft.client.errors import ClientError, Closed, Forbidden, LockLost, LoginNeeded, Refused
from hraft.client.recipes.locks import Lock
from hraft.client.transactions import Ttl, to_bytes, to_text

_PERIOD_CHARACTERS_COUNT = 200
_REFUSED_PAUSE_SECONDS = 3.0
_NUMBER = re.compile(r"[0-9]+")


def check_period(period: str) -> str:
    """Return a period unchanged. Raises ValueError if later ones would not be greater, as after "23:59" or "31.12.2027"."""
    if len(to_text(period, "a period")) > _PERIOD_CHARACTERS_COUNT or not period.isprintable():
        raise ValueError(f"a period must have at most {_PERIOD_CHARACTERS_COUNT} printable characters, unlike {period[:40]!r}")
    numbers = _NUMBER.findall(period)
    if not numbers or (len(numbers) > 1 and len(numbers[0]) < 4):
        way_out = "begin with the year, as in '2027-03-01 10:00', or use one number that increases, as in 'release-42'"
        raise ValueError(f"periods like {period!r} cannot be ordered: {way_out}")
    return period


def _numbers(period: str) -> list[int]:
    return [int(number) for number in _NUMBER.findall(period)]


class JobRun:
    """The attempt of one client to run a job for a period. `async with` returns whether this client must run it."""

    def __init__(self, client: Calls, job: str | bytes, period: str, ttl_seconds: Ttl, timeout_seconds: float | None) -> None:
        name = to_bytes(job, "the name of a job")
        if not name:
            raise ValueError("the name of a job must not be empty")
        self._client = client
        self._key = name + b"/once"
        self._period = check_period(period)
        self._timeout_seconds = timeout_seconds
        self._lock = Lock(client, self._key, ttl_seconds, description=period, timeout_seconds=timeout_seconds)
        self._is_mine = False
        #: Called with a sentence if the mark has to be repeated.
        self._tell: Callable[[str], object] = partial(client._caller.log.write, "warning", "%s")
        #: The latest period that was done when the key was read last.
        self._latest: str | None = None
        self._has_read = False

    async def __aenter__(self) -> bool:
        seconds = self._client._caller.driver.seconds
        deadline = None if self._timeout_seconds is None else seconds() + self._timeout_seconds
        while not await self._is_done():
            try:
                await self._lock.acquire(None if deadline is None else max(0.0, deadline - seconds()))
            except LockLost:  # After an outage, the clients that waited must still be there to take over.
                if deadline is not None and seconds() >= deadline:
                    raise
                continue
            try:
                self._is_mine = not await self._is_done() and self._lock.is_held
            except GeneratorExit:
                self._lock.lease._release()  # A coroutine that is garbage-collected cannot wait for the cluster.
                raise
            except BaseException:
                await self._lock.release()
                raise
            if self._is_mine:
                return True
            await self._lock.release()
            if self._covers(self._latest):
                break
        return False

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self._finish(has_succeeded=kind is None)

    async def _finish(self, has_succeeded: bool) -> None:
        """Mark the period as done if this client has run the job with success, and let the next client continue."""
        is_mine, self._is_mine = self._is_mine, False
        try:
            if is_mine and has_succeeded:
                await self._mark()
        finally:
            await self._lock.release()

    async def _mark(self) -> None:
        """Write the mark until that succeeds, or raise LockLost. Giving up earlier would let the next client repeat the job."""
        caller, reason = self._client._caller, ""
        for rounds_count in count():
            try:
                await self._lock.put(self._key, self._period)
                return
            except (LockLost, Closed) as error:
                state = f"may not be marked as done ({reason})" if reason else "is not marked as done"
                detail = f"the job has run, but the period {self._period!r} {state}, and may run again"
                raise LockLost(f"lost the lock {self._lock._display_name}: {detail}") from error
            except ClientError as error:
                if not reason:
                    self._tell(f"the job has run, and keeps its lock until {self._period!r} is marked as done: {error}")
                reason = str(error)
                # Only an operator can change that, and each wrong login counts against the client.
                seconds = _REFUSED_PAUSE_SECONDS if isinstance(error, LoginNeeded | Forbidden) else caller.back_off(rounds_count)
            await self._lock.lease._ended.wait(seconds)

    async def _is_done(self) -> bool:
        # After the first response, this client waits, and must outlast an outage to take over.
        pair = await self._client._get(self._key, is_patient=self._has_read)
        self._has_read = True
        self._latest = None if pair is None else pair.text
        return self._covers(self._latest)

    def _covers(self, latest: str | None) -> bool:
        """Return whether `latest` is this period or a later one. Raises Refused if the two cannot be compared."""
        if latest is None:
            return False
        if len(latest) > _PERIOD_CHARACTERS_COUNT or _NUMBER.split(latest) != _NUMBER.split(self._period):
            detail = f"the period {self._period!r} cannot be compared with {latest[:40]!r}, which is done"
            way_out = (
                f"write periods that differ only in their numbers, or set the key {self._lock._display_name} in the new form"
            )
            raise Refused(f"{detail}: {way_out}", "different_period")
        return _numbers(latest) >= _numbers(self._period)
