"""The calls of etcd's Lock (`v3lockpb`) and Election (`v3electionpb`) services. `hraft.etcd.lock_queues` does the waiting."""

from collections.abc import Callable
from typing import Any, Final, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from hraft.errors import LeaseNotFound, LoginNeeded
from hraft.etcd.errors import INTERNAL, UNAVAILABLE, UNKNOWN, EtcdError, check_key, error_of
from hraft.etcd.messages import (
    CampaignRequest,
    CampaignResponse,
    HeaderResponse,
    LeaderKey,
    LeaderRequest,
    LeaderResponse,
    LockRequest,
    LockResponse,
    ProclaimRequest,
    ResignRequest,
    UnlockRequest,
)
from hraft.etcd.queue_order import queue_of
from hraft.etcd.ranges import key_value
from hraft.etcd.service import EtcdCall, EtcdService
from hraft.etcd.watch import NO_LEADER
from hraft.etcd.writes import applied_write
from hraft.execution.permissions import READER, WRITER, Keys, LeaseAccess, check_keys, check_role, forbidden
from hraft.execution.plans import Call, Plan
from hraft.execution.watch_hub import WATCH_CHECK_SECONDS, Hub, Stream
from hraft.http.messages import Request
from hraft.kv.commands import Compare, DeleteRange, GrantLease, Put, Transaction
from hraft.kv.records import Record
from hraft.kv.results import LeaseGranted, Result, Transacted
from hraft.node import NodeService
from hraft.steps import Steps

_log = Logger()

#: The TTL of the lease that is granted for a lock or campaign request without a lease. As in etcd, it is not renewed.
DEFAULT_TTL_SECONDS: Final = 60


def _acquired(
    service: EtcdService, request: Request, name: bytes, lease: int, value: bytes, answer: Callable[[bytes, Record], Any]
) -> Plan[Any]:
    """Return a plan that joins the queue `name`, waits until its key is first, and then returns `answer(key, record)`.

    The key is `name`, a slash, and the lease id in hexadecimal. If `lease` is 0, a new lease is granted.

    Unlike other requests, a waiting call is checked again when its turn comes. It fails if the caller's token, password or
    permission is no longer valid.
    """
    if lease < 0:
        raise LeaseNotFound
    check_key(b"%b/%x" % (name, lease or 2**63 - 1))
    keys, queues = Keys(*queue_of(name), "write"), service.queues
    puts: dict[bytes, int | None] = {}

    def check_user() -> None:
        if service.logins is not None:
            user = service.logins.user_called(request.user)
            if user is None:
                raise forbidden(f"permission denied: user {request.user!r} was removed")
            if request.secret_hash not in (user.password, *user.tokens):
                raise LoginNeeded("the password or token of this call was revoked while it waited")
            check_role(WRITER, user)
            check_keys(keys, user)

    async def ask(node: NodeService) -> Any:
        queues.check()
        own_lease = lease or cast(LeaseGranted, await queues.submit(GrantLease(DEFAULT_TTL_SECONDS, request.user))).lease
        key = b"%b/%x" % (name, own_lease)
        puts[key] = None
        record = await queues.acquire(name, Put(key, value, own_lease), check_user)
        puts[key] = record.mod_revision
        return answer(key, record)

    return Call(ask, (keys, LeaseAccess(lease)) if lease else (keys,), puts)


def _written(service: EtcdService, transaction: Transaction) -> Plan[HeaderResponse]:
    return applied_write(transaction, lambda result: HeaderResponse(service.header(cast(Transacted, result).revision)))


def lock(service: EtcdService, message: LockRequest, request: Request) -> Plan[LockResponse]:
    """Wait for a lock. The client holds the lock until the lock key is deleted or its lease ends."""
    return _acquired(service, request, message.name, message.lease, b"", lambda key, _: LockResponse(service.header(), key))


def unlock(service: EtcdService, message: UnlockRequest, request: Request) -> Plan[HeaderResponse]:
    """Release a lock."""
    check_key(message.key)
    return _written(service, Transaction((), (DeleteRange(message.key, None),)))


def campaign(service: EtcdService, message: CampaignRequest, request: Request) -> Plan[CampaignResponse]:
    """Wait until the client leads an election."""

    def answer(key: bytes, record: Record) -> CampaignResponse:
        return CampaignResponse(service.header(), LeaderKey(message.name, key, record.create_revision + 1, record.lease))

    return _acquired(service, request, message.name, message.lease, message.value, answer)


def _leadership(leader: LeaderKey | None) -> tuple[LeaderKey, Compare]:
    """Validate the `leader` field of a request. Return it with a comparison that is true while the leader's key exists.

    The comparison checks the create revision, so it fails if the key was deleted, even if it was then created again.
    """
    if leader is None:
        raise EtcdError(UNKNOWN, '"leader" field must be provided')
    check_key(leader.key)
    # No key has an etcd revision of 1 or less, so return a comparison that is always false. The comparison below would turn 1
    # into the store revision 0, which matches a missing key.
    if leader.rev <= 1:
        return leader, Compare(leader.key, "version", "<", 0)
    return leader, Compare(leader.key, "create_revision", "=", leader.rev - 1)


def proclaim(service: EtcdService, message: ProclaimRequest, request: Request) -> Plan[HeaderResponse]:
    """Change the value of the election leader's key. The key keeps its lease."""
    leader, is_leader = _leadership(message.leader)

    def answer(result: Result) -> HeaderResponse:
        transacted = cast(Transacted, result)
        if not transacted.succeeded:
            raise EtcdError(UNKNOWN, "election: not leader")
        return HeaderResponse(service.header(transacted.revision))

    return applied_write(Transaction((is_leader,), (Put(leader.key, message.value, ignore_lease=True),)), answer)


def resign(service: EtcdService, message: ResignRequest, request: Request) -> Plan[HeaderResponse]:
    """Give up the leadership, if the client still has it."""
    leader, is_leader = _leadership(message.leader)
    return _written(service, Transaction((is_leader,), (DeleteRange(leader.key, None),)))


def current_leader(service: EtcdService, message: LeaderRequest, request: Request) -> Plan[LeaderResponse]:
    """Return the key and value of an election's current leader."""
    check_key(message.name + b"/")

    async def ask(node: NodeService) -> LeaderResponse:
        await node.confirm_read()
        first = await service.queues.first(message.name)
        if first is None:
            raise EtcdError(UNKNOWN, "election: no leader")
        return LeaderResponse(service.header(), key_value(*first))

    return Call(ask, (Keys(*queue_of(message.name)),))


def before_observing(service: EtcdService, message: LeaderRequest) -> Plan[int]:
    """Return the plan that must be carried out before an `Observation` begins."""
    check_key(message.name + b"/")
    service.queues.check()
    return Call(lambda node: node.confirm_read(), (Keys(*queue_of(message.name)),))


class Observation:
    """Sends the current leader of an election, and changes of the leader or its value, to one stream.

    This class stands in for the watch hub: the stream calls `pause_sending`, `resume_sending` and `remove` here, as a watch
    stream would call them on `Hub`.

    `encoded` is a function that encodes one response. `last` is a function that returns the stream's final message for an error.
    The observation counts against the watch limit of `hub`: the limit for gRPC watches if `shares_outlet` is true, and the limit
    for HTTP watches if it is false.
    """

    def __init__(
        self,
        service: EtcdService,
        hub: Hub,
        name: bytes,
        encoded: Callable[[LeaderResponse], bytes],
        last: Callable[[EtcdError], bytes],
        shares_outlet: bool,
    ) -> None:
        self._service = service
        self._hub = hub
        self._counted_in = hub.other_watches[shares_outlet]
        self._name = name
        self._encoded = encoded
        self._last = last
        self._task: Deferred[None] | None = None
        self._room: Deferred[None] | None = None
        self._timer: IDelayedCall | None = None

    def begin(self, stream: Stream, needs_leader: bool) -> Observation:
        """Start sending the election's current leader, if there is one, and then changes of the leader or of its value.

        If `needs_leader` is true, end the stream when this node has had no Raft leader for `limits.WATCH_LEADERLESS_SECONDS`.
        """

        async def send(revision: int, key: bytes, record: Record) -> None:
            if stream.is_full:
                self._room = Deferred()
                await self._room
            stream.send(self._encoded(LeaderResponse(self._service.header(revision), key_value(key, record))))

        def ended(failure: Failure) -> None:
            # `_task` is None if `remove` has cancelled the task, for example because the client has left.
            if self._task is not None:
                error = None if failure.value is None else error_of(failure.value)
                if error is None:
                    _log.failure("an election could not be observed", failure)
                self._end(stream, error or EtcdError(INTERNAL, "etcdserver: internal error; see the log of this node"))

        self._counted_in.add(self)
        if needs_leader:
            self._timer = self._service.clock.callLater(WATCH_CHECK_SECONDS, self._check_leader, stream)
        self._task = self._service.queues.observe(self._name, send)
        self._task.addErrback(ended)
        return self

    def _check_leader(self, stream: Stream) -> None:
        # All observers detect the loss of the Raft leader within the same second. End their streams through `endings`, a few at a
        # time, so that the event loop is not blocked.
        if self._hub.is_leaderless:
            self._timer = None
            self._service.queues.endings.start(self._end_without_leader(stream))
        else:
            self._timer = self._service.clock.callLater(WATCH_CHECK_SECONDS, self._check_leader, stream)

    def _end_without_leader(self, stream: Stream) -> Steps[None]:
        if self._task is not None:
            self._end(stream, EtcdError(UNAVAILABLE, NO_LEADER))
        yield

    def _end(self, stream: Stream, error: EtcdError) -> None:
        last = self._last
        self.remove()
        stream.end(last(error))

    def pause_sending(self, _: object = None) -> None:
        """Ignore the notice that the stream's buffer is full. `send` in `begin` checks the stream before each message."""

    def resume_sending(self, _: object = None) -> None:
        room, self._room = self._room, None
        if room is not None and not room.called:
            room.callback(None)

    def remove(self, _: object = None) -> None:
        self._counted_in.discard(self)
        # Drop the callback. It may be a bound method of the stream, which would form a reference cycle.
        self._last = lambda _: b""
        timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()
        task, self._task = self._task, None
        if task is not None:
            task.cancel()


_LOCK: Final = "v3lockpb"
_ELECTION: Final = "v3electionpb"
LOCK_CALLS: Final = (
    EtcdCall("Lock/Lock", ("lock/lock",), WRITER, LockRequest, lock, may_wait=True, package=_LOCK),
    EtcdCall("Lock/Unlock", ("lock/unlock",), WRITER, UnlockRequest, unlock, package=_LOCK),
    EtcdCall("Election/Campaign", ("election/campaign",), WRITER, CampaignRequest, campaign, may_wait=True, package=_ELECTION),
    EtcdCall("Election/Proclaim", ("election/proclaim",), WRITER, ProclaimRequest, proclaim, package=_ELECTION),
    EtcdCall("Election/Resign", ("election/resign",), WRITER, ResignRequest, resign, package=_ELECTION),
    EtcdCall("Election/Leader", ("election/leader",), READER, LeaderRequest, current_leader, package=_ELECTION),
)
