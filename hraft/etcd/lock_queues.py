"""The queues of locks and elections, as etcd's clients keep them: the oldest key below `NAME/` holds the lock.

Each waiter only looks at its own key and at the one before it, so a release wakes one of them. It waits on the data of this node,
which needs no leader, and confirms the result with a linearizable read.

All calls with one name and lease share a key. A cancelled call may only delete it if its own put was the last one. So each put is
made in a session, which stores its result even if the response is lost.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, Final, TypeVar, cast

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from hraft import errors
from hraft.etcd.errors import EXHAUSTED, UNAVAILABLE, UNKNOWN, EtcdError, error_of
from hraft.etcd.key_changes import KeyChanges
from hraft.etcd.queue_order import Queued, QueueOrders, present_record, queue_of
from hraft.kv.commands import Command, Compare, DeleteRange, Once, OpenSession, Put, Transaction, encode_command
from hraft.kv.records import Record
from hraft.kv.results import NotDone, PutDone, Refused, Result, SessionOpened, Transacted, result_of
from hraft.kv.store import KeyValueStore
from hraft.long_work import LongWork, Steps
from hraft.node import NodeService
from hraft.turn_share import LOCKS_TURN_SECONDS
from hraft.web.plans import submit_and_apply

_log = Logger()
T = TypeVar("T")

#: Calls that wait for a lock or an election, or observe one, on one node.
WAITING_CALLS_COUNT = 10_000
#: The pause before a request that has found no leader is repeated.
RETRY_SECONDS = 0.5
#: The last calls that have got a lock, and are remembered.
_GRANTED_COUNT = 10_000
#: No user can have this name. So these sessions have their own share, and no user can write in them.
_SESSION_OWNER = "etcd locks"
#: Errors that end when the cluster has a leader again.
_PASSING: Final = (errors.NotLeader, errors.ProposalDropped, errors.ReadFailed, errors.PeerUnreachable, errors.OutcomeUnknown)


def _stopped() -> EtcdError:
    return EtcdError(UNAVAILABLE, "etcdserver: server stopped")


class LockQueues:
    """The calls of one node that wait for locks and elections. They raise EtcdError, or errors that `error_of` translates."""

    is_open_after_removal = False

    def __init__(self, node: NodeService, clock: IReactorTime) -> None:
        self._node = node
        self._clock = clock
        self._changes = KeyChanges(node, clock)
        self._orders = QueueOrders(lambda: self._store)
        self._searching = LongWork(clock, LOCKS_TURN_SECONDS)
        #: Ends many calls.
        self.endings = LongWork(clock, LOCKS_TURN_SECONDS)
        #: The work in progress, and whether each is the call of a client. The others put or delete the key of a call.
        self._tasks: dict[Deferred[Any], bool] = {}
        self._is_stopped = False
        #: Sessions without a put in progress, each with its next serial.
        self._idle_sessions: list[tuple[int, int]] = []
        #: The revisions of the puts of calls that have got a lock, oldest first.
        self._granted: OrderedDict[int, None] = OrderedDict()

    @property
    def _store(self) -> KeyValueStore:
        return cast(KeyValueStore, self._node.state_machine)

    def check(self) -> None:
        """Raise EtcdError if no further call can wait."""
        if self._is_stopped:
            raise _stopped()
        if len(self._tasks) >= WAITING_CALLS_COUNT:
            detail = f"the limit of {WAITING_CALLS_COUNT} calls that wait for locks and elections on this node is reached"
            raise EtcdError(EXHAUSTED, f"etcdserver: {detail}")

    def stop(self) -> None:
        """End all calls, so that their clients use another node."""
        self._is_stopped = True
        self.endings.begin(_cancel_all(list(self._tasks)))

    def interrupt(self) -> None:
        """End the calls that wait or observe, because the node pauses. Their keys are deleted when the cluster serves again."""
        self.endings.begin(_cancel_all([task for task, is_call in self._tasks.items() if is_call]))

    def when_stopped(self) -> Deferred[None]:
        """After `stop`, fire when all calls have ended, and have asked the node to delete their keys."""
        return self.endings.after_present_jobs()

    def _start(self, work: Coroutine[Any, Any, T], is_call: bool = True) -> Deferred[T]:
        """Run work that ends when the node stops."""

        def ended(result: Any) -> Any:
            del self._tasks[task]
            if not isinstance(result, Failure):
                return result
            result.cleanFailure()  # Its traceback is a reference cycle with the frames of the call.
            if self._is_stopped and result.check(CancelledError):
                return Failure(_stopped())
            return result

        task = Deferred.fromCoroutine(work)
        self._tasks[task] = is_call
        return task.addBoth(ended)

    async def _with_retries(self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat a request until there is a leader. It must be safe to repeat."""
        while True:
            try:
                return await attempt()
            except _PASSING as error:
                if self._is_stopped or isinstance(error, errors.NodeRemoved | errors.DiskFull | errors.QuotaExceeded):
                    raise
            await deferLater(self._clock, RETRY_SECONDS)

    async def submit(self, command: Command) -> Result:
        """Commit a command, and wait until this node has applied it. Raise the error of a rejected one."""
        applied = await submit_and_apply(self._node, encode_command(command, self._node.feature_level))
        result = result_of(applied.result)
        if isinstance(result, NotDone | Refused):
            raise result.error()
        return result

    # --- waiting ---------------------------------------------------------------------------------

    def acquire(self, name: bytes, put: Put, check_user: Callable[[], None]) -> Deferred[Record]:
        """Put a key into a queue, and fire with its record when it is the first one. Cancelling leaves the queue.

        A key that is there already keeps its place. `check_user` raises an error if the user may no longer have the lock.
        """
        return self._start(self._acquire(name, put, check_user))

    async def _acquire(self, name: bytes, put: Put, check_user: Callable[[], None]) -> Record:
        held = await self._held(put)
        if held is not None:
            check_user()
            return held
        # A write cannot be withdrawn. So it continues after a cancellation, and then its key is removed.
        joined = Deferred[Record]()
        joining = self._start(self._join(put, lambda: joined.called), is_call=False)

        def pass_on(result: Any) -> Any:
            if not joined.called:
                joined.callback(result)
            return None if isinstance(result, Failure) else result

        def leave(own: Record | None) -> None:
            if own is not None:
                self._start(self._leave(name, put.key, own), is_call=False).addErrback(_log_defect)

        joining.addBoth(pass_on)
        try:
            own = await joined
            await self._wait_until_first(name, put.key, own)
            if self._is_stopped:  # The calls before this one have left because of the stop.
                raise _stopped()
            check_user()
        except Exception:
            joining.addCallback(leave)
            raise
        self._granted[own.mod_revision] = None
        if len(self._granted) > _GRANTED_COUNT:
            self._granted.popitem(last=False)
        return own

    async def _held(self, put: Put) -> Record | None:
        """Return the record of a key that has the lock already, if it needs no put.

        A put protects a key from `_leave` of a cancelled call, which may be delayed on any node. That is only needless if the
        last put belongs to a call that has succeeded.
        """
        own = self._store.get(put.key)
        if own is None or own.mod_revision not in self._granted or own.value != put.value:
            return None
        await self._node.confirm_read()  # Without a leader, this fails like the put, so that the client tries another node.
        return own if self._store.get(put.key) == own and self._store.lease(own.lease) is not None else None

    async def _join(self, put: Put, is_cancelled: Callable[[], bool]) -> Record | None:
        """Put a key and return its record. Return None if the call was cancelled before its put had an effect."""
        while not is_cancelled():
            if self._idle_sessions:
                session, serial = self._idle_sessions.pop()
            else:
                session, serial = cast(SessionOpened, await self.submit(OpenSession(_SESSION_OWNER))).client, 1
            is_usable = True
            try:
                return await self._put_once(Once(session, serial, Transaction((), (put,))), is_cancelled)
            except (errors.SessionExpired, errors.SerialExpired, errors.SerialReused):
                is_usable = False
                self._idle_sessions.clear()  # The others were used less recently.
            finally:
                if is_usable:
                    self._idle_sessions.append((session, serial + 1))
        return None

    async def _put_once(self, command: Once, is_cancelled: Callable[[], bool]) -> Record | None:
        """Find out the outcome of a put, however long that takes. An error could leave a key for which no call waits."""

        async def repeat() -> Result | None:
            if is_cancelled():
                # A late put would replace the key of the client's next call. So use up its serial, unless the put has done so.
                with suppress(errors.SerialReused):
                    await self.submit(Once(command.client, command.serial, Transaction((), ())))
                    return None
            return await self.submit(command)

        result: Result | None
        try:
            result = await self.submit(command)
        except errors.OutcomeUnknown:
            result = await self._with_retries(repeat)
        return None if result is None else cast(PutDone, cast(Transacted, result).results[0]).record

    async def _wait_until_first(self, name: bytes, key: bytes, own: Record) -> None:
        while True:
            self._check_is_queued(key, own)
            before = await self._find(name, own.create_revision)
            if before is None:
                break
            with self._changes.of((key, None), (before[0], None)) as changes:
                while self._is_there(*before):
                    self._check_is_queued(key, own)
                    await changes.next()
        # No older key can appear. But the lease may have ended, without this node knowing yet.
        await self._with_retries(self._node.confirm_read)
        self._check_is_queued(key, own)

    def _is_there(self, key: bytes, record: Record) -> bool:
        return present_record(self._store, key, record.create_revision) is not None

    def _check_is_queued(self, key: bytes, own: Record) -> None:
        # The keys of a large lease are deleted some time after its end.
        if not self._is_there(key, own) or self._store.lease(own.lease) is None:
            raise EtcdError(UNKNOWN, "mutex: session is expired")

    async def _leave(self, name: bytes, key: bytes, own: Record) -> None:
        """Delete the key of a call that has failed, unless another call with the same lease may have the lock by it."""
        deletion: DeleteRange | Transaction = DeleteRange(key, None)
        if own.version > 1:  # An earlier call has created the key, and has the lock if no key is older.
            start, end = queue_of(name)
            deletion = Transaction((Compare(start, "create_revision", ">", own.create_revision - 1, end),), (), (deletion,))
        # A later call has put the key again.
        command = Transaction((Compare(key, "mod_revision", "=", own.mod_revision),), (deletion,))
        await self._with_retries(lambda: self.submit(command))

    async def _find(self, name: bytes, before: int | None) -> Queued | None:
        """Return the last key of a queue before a revision, or without a revision the first key, as it is at the return."""
        found = self._searching.run(self._orders.find(name, before))
        return await found if isinstance(found, Deferred) else found

    # --- observing -------------------------------------------------------------------------------

    async def first(self, name: bytes) -> Queued | None:
        """Return the key that leads an election, by the data of this node."""
        return await self._find(name, None)

    def observe(self, name: bytes, send: Callable[[int, bytes, Record], Awaitable[None]]) -> Deferred[None]:
        """Call `send(revision, key, record)` with the leader's key and with each change of it, until this is cancelled.

        While `send` is slow, some changes are left out, but never the last one.
        """
        return self._start(self._observe(name, send))

    async def _observe(self, name: bytes, send: Callable[[int, bytes, Record], Awaitable[None]]) -> None:
        last = None
        while True:
            leader = await self.first(name)
            revision = self._store.revision
            # While there is a leader, the other candidates do not matter.
            with self._changes.of(queue_of(name) if leader is None else (leader[0], None)) as changes:
                if leader is not None and leader != last:
                    last = leader
                    await send(revision, *leader)
                while (event := await changes.next()) is not None:
                    if event.revision <= revision:
                        continue
                    if leader is None or event.record is None:
                        break
                    last = event.key, event.record
                    await send(event.revision, *last)


def _cancel_all(tasks: list[Deferred[Any]]) -> Steps[None]:
    for task in tasks:
        task.cancel()
        yield


def _log_defect(failure: Failure) -> None:
    """Ignore an expected error: the key then stays until its lease ends."""
    if failure.value is None or error_of(failure.value) is None:
        _log.failure("a call could not leave the queue of a lock", failure)
