"""`JobRun`: a job that runs once for each period in the whole cluster.

The key `JOB/once` contains the latest period that is done. A client runs the job, and sets this key, while it holds the lock with
the same name.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from types import TracebackType
from typing import NoReturn

from hraft.client.calls import Calls
from hraft.client.checkpoints import NUMBER, PERIOD_CHARACTERS_COUNT, check_period, numbers_of
from hraft.client.errors import ClientError, Closed, Forbidden, LockLost, LoginNeeded, Refused
from hraft.client.recipes.contender import Contender, this_program
from hraft.client.results import TxnResult
from hraft.client.routing.scope import Scope
from hraft.client.transactions import Comparison, Fence, Operation, Put, Ttl, to_bytes
from hraft.lock_keys import LockHolder

_REFUSED_PAUSE_SECONDS = 3.0


class Job:
    """Decides whether this client runs a job for a period, and marks the period as done."""

    def __init__(
        self,
        client: Calls,
        job: str | bytes,
        period: str,
        ttl_seconds: Ttl,
        timeout_seconds: float | None,
        describe: Callable[[str], LockHolder] = this_program,
    ) -> None:
        name = to_bytes(job, "the name of a job")
        if not name:
            raise ValueError("the name of a job must not be empty")
        self._display_name = repr(name.decode("utf-8", "backslashreplace"))
        self._key = name + b"/once"
        self._period = check_period(period)
        self.contender = Contender(
            client, self._key, ttl_seconds, description=period, timeout_seconds=timeout_seconds, describe=describe
        )
        #: Called with a sentence if the mark has to be repeated, or if a later period is done.
        self.tell: Callable[[str], object] = partial(self.contender.calls.scope.log.write, "warning", "%s")
        #: The latest period that was done when the key was read last.
        self.latest: str | None = None

    async def enter(self, block: Scope) -> bool:
        """Begin a block. Return True with the lock, or False without it if the period is done."""
        return await self.contender.begin_block(block, lambda: self._wait_for_turn(block))

    async def _wait_for_turn(self, block: Scope) -> bool:
        calls = self.contender.calls.within(block)
        await self.contender.give_back()  # An earlier block may have been interrupted.
        while not await self._is_done(calls):
            try:
                await self.contender.acquire(block.child())
            except LockLost:  # After an outage, the clients that waited must still be there to take over.
                if block.driver.seconds() >= block.timeout_at:
                    raise
                continue
            try:
                self.contender.lease.revoke_at_close(True)  # The job has not begun.
                if not await self._is_done(calls) and self.contender.is_held:
                    self.contender.lease.hand_over()
                    return True
            except GeneratorExit:  # A coroutine that is garbage-collected cannot wait for the cluster.
                raise
            except BaseException:
                await self.contender.give_back()
                raise
            await self.contender.give_back()
            if self._covers(self.latest):
                break
        if self.latest != self._period:
            self.tell(f"skipped the period {self._period!r} of {self._display_name}, because {self.latest!r} is done already")
        return False

    async def finish(self, has_succeeded: bool) -> None:
        """Mark the period as done if this client has run the job with success, and let the next client continue."""
        try:
            if has_succeeded and self.contender.acquisition is not None:
                await self._mark()
        finally:
            await self.contender.leave(has_failed=not has_succeeded)

    async def _mark(self) -> None:
        """Write the mark until that succeeds, or raise LockLost. Giving up earlier would let the next client repeat the job."""
        scope, reason = self.contender.lease.scope, ""
        for rounds_count in count():
            try:
                await self.contender.txn([Put(self._key, self._period)])
                return
            except (LockLost, Closed) as error:
                state = f"may not be marked as done ({reason})" if reason else "is not marked as done"
                detail = f"the job has run, but the period {self._period!r} {state}, and may run again"
                raise LockLost(f"lost the lock {self.contender.display_name}: {detail}") from error
            except ClientError as error:
                if not reason:
                    self.tell(f"the job has run, and keeps its lock until {self._period!r} is marked as done: {error}")
                reason = str(error)
                # Only an operator can change that, and each wrong login counts against the client.
                seconds = _REFUSED_PAUSE_SECONDS if isinstance(error, LoginNeeded | Forbidden) else scope.back_off(rounds_count)
            await scope.pause(seconds)

    async def _is_done(self, calls: Calls) -> bool:
        pair = await calls.get(self._key)
        self.latest = None if pair is None else pair.text
        return self._covers(self.latest)

    def _covers(self, latest: str | None) -> bool:
        """Return whether `latest` is this period or a later one. Raises Refused if the two cannot be compared."""
        if latest is None:
            return False
        if len(latest) > PERIOD_CHARACTERS_COUNT or NUMBER.split(latest) != NUMBER.split(self._period):
            detail = f"the period {self._period!r} cannot be compared with {latest[:40]!r}, which is done"
            way_out = (
                f"write periods that differ only in their numbers, or set the key {self.contender.display_name} in the new form"
            )
            raise Refused(f"{detail}: {way_out}", "different_period")
        return numbers_of(latest) >= numbers_of(self._period)


class JobHandle:
    """The members of a run that do not wait."""

    def __init__(self, job: Job) -> None:
        self._job = job

    @property
    def fence(self) -> Fence:
        """The fencing token of this run. Raises LockLost unless this client has the job."""
        return self._job.contender.fence

    def __bool__(self) -> NoReturn:
        raise TypeError(
            "the result of `once` has no truth value: use `with client.once(...) as is_mine:`, and then `if is_mine:`"
        )


class JobRun(JobHandle):
    """The attempt of one client to run a job for a period. `async with` returns whether this client must run it."""

    async def txn(
        self, then: Sequence[Operation], compare: Sequence[Comparison] = (), otherwise: Sequence[Operation] = ()
    ) -> TxnResult:
        """Execute a transaction only if this client still has the job. Raises LockLost if not; then nothing was done."""
        return await self._job.contender.txn(then, compare, otherwise)

    async def put(self, key: str | bytes, value: str | bytes) -> TxnResult:
        """Set a key only if this client still has the job. Raises LockLost if not."""
        return await self._job.contender.txn([Put(key, value)])

    async def __aenter__(self) -> bool:
        return await self._job.enter(self._job.contender.new_block())

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self._job.finish(has_succeeded=kind is None)
