"""What the calls of etcd's v3 API do. Independent of JSON and HTTP, so that other protocols can call them, too.

Revisions start at 1 in etcd and at 0 in hraft's store, so each revision that clients see is one higher than the store's. 0 means
"no such key", "now" or "the latest" in both directions.
"""

from __future__ import annotations

import sys
from base64 import b64encode
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from hashlib import blake2b
from heapq import merge
from itertools import islice
from operator import attrgetter
from typing import Any, Final, TypeAlias, cast
from zlib import crc32

from msgspec import Struct
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred

from hraft import errors, limits
from hraft.auth.logins import Logins
from hraft.etcd.messages import (
    AlarmAction,
    AlarmMember,
    AlarmRequest,
    AlarmResponse,
    AlarmType,
    AuthenticateRequest,
    AuthenticateResponse,
    AuthStatusResponse,
    CompactionRequest,
    Compare,
    CompareResult,
    CompareTarget,
    DeleteRangeRequest,
    DeleteRangeResponse,
    Empty,
    HashRequest,
    HashResponse,
    HeaderResponse,
    KeyValue,
    LeaseGrantRequest,
    LeaseLeasesResponse,
    LeaseRequest,
    LeaseResponse,
    LeaseStatus,
    Member,
    MemberListResponse,
    MemberRequest,
    MoveLeaderRequest,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    RequestOp,
    ResponseHeader,
    ResponseOp,
    SortOrder,
    SortTarget,
    StatusResponse,
    TxnRequest,
    TxnResponse,
    WatchCreateRequest,
)
from hraft.http.messages import Request
from hraft.http.problems import Problem
from hraft.http.turns import Steps
from hraft.kv import commands
from hraft.kv.commands import (
    TO_THE_LAST,
    Compact,
    DeleteRange,
    GetRange,
    GrantLease,
    Operation,
    Put,
    RevokeLease,
    Set,
    Transaction,
    TransactionTooLarge,
)
from hraft.kv.records import Record
from hraft.kv.results import (
    DeleteDone,
    LeaseEnded,
    LeaseGranted,
    OperationDone,
    PutDone,
    Result,
    Transacted,
    TransactionDone,
    Written,
)
from hraft.kv.store import KeyValueStore
from hraft.member_names import name_of
from hraft.net.addresses import url_of
from hraft.node import NodeService
from hraft.node.health import (
    BACKUP_FAILED,
    DATA_LOST,
    DISK_FULL,
    QUOTA_EXCEEDED,
    STATE_DIFFERS,
    USERS_MISSING,
    USERS_OUTDATED,
    Alarm,
    AlarmKind,
)
from hraft.peers.interface import MemberChange
from hraft.web.bodies import STEP_RECORDS_COUNT
from hraft.web.permissions import ADMIN, ALL_KEYS, BEFORE_LOGIN, READER, WRITER, Keys, OfLease, Permission, touches_of
from hraft.web.plans import LINEARIZABLE, LOCAL, Call, Plan, Read, Then, Write
from hraft.web.store.leases import LeaseClock

#: The version that clients see. They choose the path and the form of requests by it.
ETCD_VERSION: Final = "3.5.0"
_LEASE_TTL_SECONDS = 9_000_000_000
_SHORTEST_LEASE_SECONDS = 2
#: Keys that are sorted in one step.
_SORTED_KEYS_COUNT = 1_000

#: Alarms by their kind in hraft. Those with None are not listed, because clients of etcd avoid a node that lists any alarm.
ALARM_TYPES: Final[dict[AlarmKind, AlarmType | None]] = {
    DISK_FULL: AlarmType.NOSPACE,
    QUOTA_EXCEEDED: AlarmType.NOSPACE,
    STATE_DIFFERS: AlarmType.CORRUPT,
    USERS_OUTDATED: None,
    USERS_MISSING: None,
    DATA_LOST: None,
    BACKUP_FAILED: None,
}


# --- errors -----------------------------------------------------------------------------------------


class EtcdError(Exception):
    """An error with a status code of gRPC (https://grpc.github.io/grpc/core/md_doc_statuscodes.html)."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code


INVALID, NOT_FOUND, DENIED, EXHAUSTED, PRECONDITION, OUT_OF_RANGE, UNIMPLEMENTED, INTERNAL, UNAVAILABLE, UNAUTHENTICATED = (
    *(3, 5, 7, 8, 9, 11, 12, 13, 14, 16),
)
#: HTTP status and reason for each.
STATUS: Final = {
    INVALID: (400, "Bad Request"),
    NOT_FOUND: (404, "Not Found"),
    DENIED: (403, "Forbidden"),
    EXHAUSTED: (429, "Too Many Requests"),
    PRECONDITION: (400, "Bad Request"),
    OUT_OF_RANGE: (400, "Bad Request"),
    UNIMPLEMENTED: (501, "Not Implemented"),
    INTERNAL: (500, "Internal Server Error"),
    UNAVAILABLE: (503, "Service Unavailable"),
    UNAUTHENTICATED: (401, "Unauthorized"),
}
#: Errors of the store by their code.
_REFUSALS: Final = {
    "lease_not_found": (NOT_FOUND, "etcdserver: requested lease not found"),
    "key_not_found": (INVALID, "etcdserver: key not found"),
    "compacted": (OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"),
    "bad_revision": (OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"),
}
_READS_TOO_MUCH: Final = (
    EXHAUSTED,
    f"etcdserver: it would compare and read more than {limits.TRANSACTION_KEYS_COUNT} keys or {limits.TRANSACTION_BYTES} bytes; "
    "read less, or in parts",
)
#: Limits that etcd does not have, by the code of their error. Clients get the text of hraft, which names the limit.
_LIMITS: Final = {
    "too_many_watchers": EXHAUSTED,
    **dict.fromkeys(("too_many_logins", "logins_busy", "memory_full", "outcome_unknown", "too_slow"), UNAVAILABLE),
}
#: Errors that do not depend on etcd, such as a missing permission, by their HTTP status.
_PROBLEMS: Final = {
    401: (UNAUTHENTICATED, "etcdserver: invalid auth token"),
    403: (DENIED, "etcdserver: permission denied"),
    413: (INVALID, "etcdserver: request is too large"),
}


def error_of(error: BaseException) -> EtcdError | None:
    """Return the error that clients of etcd expect for an exception, or None for an unexpected exception.

    Everything that may be over in a moment has the code UNAVAILABLE. Clients retry only that one: Patroni stops its PostgreSQL
    primary on most other errors.
    """
    if isinstance(error, EtcdError):
        return error
    if isinstance(error, errors.OutcomeUnknown | CancelledError):
        return EtcdError(UNAVAILABLE, "etcdserver: request timed out")
    if isinstance(error, errors.Rejected):
        for refusal, lease in _UNAVAILABLE.items():
            if str(error).startswith(f"lease {lease} "):
                return EtcdError(*refusal)
        return EtcdError(*_REFUSALS.get(error.code, (EXHAUSTED, f"etcdserver: {error}")))
    if isinstance(error, errors.CommandRefused):
        return EtcdError(INTERNAL, f"etcdserver: {error}")
    if isinstance(error, errors.DiskFull | errors.QuotaExceeded | errors.StorageFull):
        return EtcdError(EXHAUSTED, "etcdserver: mvcc: database space exceeded")
    if isinstance(error, errors.BadCommand):
        return EtcdError(INVALID, f"etcdserver: {error}")
    if isinstance(error, errors.LoginMissing):
        return EtcdError(INVALID, "etcdserver: user name is empty")
    if isinstance(error, Problem) and error.members["code"] in _LIMITS:
        return EtcdError(_LIMITS[str(error.members["code"])], f"etcdserver: {error.detail}")
    if isinstance(error, errors.RequestFailed) and error.code in _LIMITS:
        return EtcdError(_LIMITS[error.code], f"etcdserver: {error}")
    if isinstance(error, Problem | errors.LoginNeeded):
        return EtcdError(*_PROBLEMS.get(error.status, (UNAVAILABLE, "etcdserver: no leader")))
    if isinstance(error, errors.HraftError):
        return EtcdError(UNAVAILABLE, "etcdserver: no leader")
    return None


def _check_key(key: bytes) -> None:
    if not key:
        raise EtcdError(INVALID, "etcdserver: key is not provided")
    if len(key) > limits.KEY_BYTES:
        raise EtcdError(INVALID, f"etcdserver: a key can have at most {limits.KEY_BYTES} bytes, not {len(key)}")


# --- the calls --------------------------------------------------------------------------------------


class EtcdService:
    """Makes the plans of the calls for one node (see CALLS).

    Each method gets the message of the client, and the request that has brought it. They raise EtcdError, and so do their plans,
    or else errors that `error_of` translates.
    """

    def __init__(self, node: NodeService, leases: LeaseClock, logins: Logins | None = None) -> None:
        self._node = node
        self._leases = leases
        self.logins = logins
        self._cluster_id, self._member_id = number_of(node.cluster_id), number_of(node.node_id)

    @property
    def store(self) -> KeyValueStore:
        """The present store. A snapshot from the leader replaces it."""
        return cast(KeyValueStore, self._node.state_machine)

    def header(self, revision: int | None = None) -> ResponseHeader:
        """Return the header for a revision of the store, by default the present one."""
        present = self.store.revision if revision is None else revision
        return ResponseHeader(self._cluster_id, self._member_id, present + 1, self._node.term)

    # --- keys ------------------------------------------------------------------------------------

    def range(self, message: RangeRequest, request: Request) -> Plan[RangeResponse]:
        """Read keys. Without `serializable`, the read is linearizable."""
        _check_key(message.key)

        def answer(store: KeyValueStore) -> Steps[RangeResponse]:
            found, count = _found(store, message)
            return (yield from shaped(message, found, count, self.header(store.revision)))

        return Read((Keys(*bounds(message.key, message.range_end)),), answer, LOCAL if message.serializable else LINEARIZABLE)

    def put(self, message: PutRequest, request: Request) -> Plan[PutResponse]:
        """Set a key."""
        put = _put(message)
        if put.lease == _NO_LEASE:
            raise errors.LeaseNotFound
        if put == Put(put.key, put.value):  # The usual request. A transaction would take four times as long to apply.
            return Write(Set(put.key, put.value), lambda written: PutResponse(self.header(cast(Written, written).revision)))

        def answer(result: Result) -> PutResponse:
            transacted = cast(Transacted, result)
            return PutResponse(self.header(transacted.revision), _pair(cast(PutDone, transacted.results[0]).previous))

        return Write(Transaction((), (put,)), answer)

    def delete_range(self, message: DeleteRangeRequest, request: Request) -> Plan[DeleteRangeResponse]:
        """Delete keys."""

        def answer(result: Result) -> DeleteRangeResponse:
            transacted = cast(Transacted, result)
            return _deleted(cast(DeleteDone, transacted.results[0]), self.header(transacted.revision))

        return Write(Transaction((), (_delete(message),)), answer)

    def txn(self, message: TxnRequest, request: Request) -> Plan[TxnResponse]:
        """Execute a transaction."""
        transaction = transaction_of(message)

        def write(transaction: Transaction, past: _Past) -> Plan[TxnResponse]:
            return Write(transaction, lambda result: self._transacted(message, cast(Transacted, result), past))

        def write_with(reads: _PastReads) -> Plan[TxnResponse]:
            past, unavailable = reads.found, reads.unavailable
            if not unavailable:
                return write(transaction, past)
            # An error only if that branch is executed, as in etcd.
            checked = _without(unavailable, message, transaction)
            try:
                checked.check()
            except ValueError:  # Several nested transactions have such reads.
                raise EtcdError(*next(iter(unavailable.values()))) from None
            return write(checked, past)

        if not _has_past_reads(message):
            return write(transaction, {})
        # Before the transaction, so that an error means that nothing was done. The past does not change.
        return Then(Read(tuple(touches_of(transaction)), lambda store: _PastReads(store).of(message)), write_with)

    def _transacted(self, message: TxnRequest, transacted: Transacted, past: _Past) -> Steps[TxnResponse]:
        responses = yield from _responses(message, transacted, _Revisions(transacted), past)
        return TxnResponse(self.header(transacted.revision), transacted.succeeded, responses)

    def compact(self, message: CompactionRequest, request: Request) -> Plan[HeaderResponse]:
        """Remove the history before a revision."""
        if message.revision <= 0:
            raise EtcdError(*_REFUSALS["compacted"])
        if message.revision == 1:
            return HeaderResponse(self.header())
        # As in etcd, the history on this node ends there, too, when the client gets the response.
        here = Read((), lambda store: HeaderResponse(self.header(store.revision)))
        return Write(Compact(message.revision - 1), lambda _: here)

    def watch(self, message: WatchCreateRequest, request: Request) -> Plan[int | None]:
        """Return the revision of the store after which a watch begins, None for the present one, once this node has it."""
        # The store's revisions are one lower, and a watch there begins after its revision.
        since = None if message.start_revision == 0 else max(0, message.start_revision - 2)

        def ask(node: NodeService) -> Deferred[int | None] | int | None:
            if since is not None and since <= self.store.revision:
                return since
            return node.confirm_read().addCallback(lambda _: since)

        return Call(ask, (Keys(*bounds(message.key or b"\0", message.range_end)),))

    # --- leases ----------------------------------------------------------------------------------

    def grant_lease(self, message: LeaseGrantRequest, request: Request) -> Plan[LeaseResponse]:
        """Grant a lease of at least two seconds. Clients cannot choose its id."""
        if message.ttl > _LEASE_TTL_SECONDS:
            raise EtcdError(OUT_OF_RANGE, "etcdserver: too large lease TTL")
        if message.id:
            # The expiry of leases and the permissions rely on ids in the order of the log.
            raise EtcdError(INVALID, "etcdserver: clients cannot choose lease ids; use ID 0")
        ttl_seconds = min(max(message.ttl, _SHORTEST_LEASE_SECONDS), limits.LEASE_TTL_SECONDS)

        def answer(result: Result) -> LeaseResponse:
            granted = cast(LeaseGranted, result)
            return LeaseResponse(self.header(), granted.lease, granted.ttl_seconds)

        return Write(GrantLease(ttl_seconds, request.user), answer)

    def keep_alive(self, message: LeaseRequest, request: Request) -> Plan[LeaseResponse]:
        """Renew a lease. The response for a lease that has ended has no TTL."""

        async def ask(node: NodeService) -> LeaseResponse:
            try:
                times = await self._leases.keep_alive(message.id)
            except errors.LeaseNotFound:
                return LeaseResponse(self.header(), message.id)
            return LeaseResponse(self.header(), message.id, times.ttl_seconds)

        return Call(ask, (OfLease(message.id),))

    def revoke_lease(self, message: LeaseRequest, request: Request) -> Plan[HeaderResponse]:
        """End a lease and delete its keys."""
        if message.id <= 0:
            raise errors.LeaseNotFound
        return Write(RevokeLease(message.id), lambda ended: HeaderResponse(self.header(cast(LeaseEnded, ended).revision)))

    def times(self, message: LeaseRequest, request: Request) -> Plan[LeaseResponse]:
        """Return the remaining time of a lease; -1 if it has ended."""

        async def ask(node: NodeService) -> LeaseResponse:
            try:
                times = await self._leases.times(message.id)
                await node.confirm_read()  # This node may not have applied the last keys yet.
                lease = self.store.lease(message.id)
            except errors.LeaseNotFound:
                lease = None
            if lease is None:
                return LeaseResponse(self.header(), message.id, -1)
            keys = list(lease.keys) if message.keys else []
            return LeaseResponse(self.header(), message.id, int(times.remaining_seconds), times.ttl_seconds, keys)

        return Call(ask, (OfLease(message.id, shows_keys=message.keys),))

    def list_leases(self, message: None, request: Request) -> Plan[LeaseLeasesResponse]:
        """Return all leases, but of those of keys with a time to live only as many as fit into one message."""

        def answer(store: KeyValueStore) -> Steps[LeaseLeasesResponse]:
            response = LeaseLeasesResponse(self.header(store.revision), [])
            for number, lease in enumerate(store.leases_after(0, expiring_count=limits.LEASES_COUNT), 1):
                response.leases.append(LeaseStatus(lease))
                if number % STEP_RECORDS_COUNT == 0:
                    yield
            return response

        return Read(ALL_KEYS, answer)

    # --- cluster ---------------------------------------------------------------------------------

    def members(self, message: None, request: Request) -> Plan[MemberListResponse]:
        """Return the members. Some clients ask before they log in: then only the addresses to connect to."""

        async def ask(node: NodeService) -> MemberListResponse:
            response = self._members()
            if self.logins is not None:
                try:
                    await maybeDeferred(self.logins.user_of, request.header(b"authorization"), request.peer)
                except errors.HraftError:
                    response.members = [Member(member.id, client_urls=member.client_urls) for member in response.members]
            return response

        return Call(ask)

    def _members(self) -> MemberListResponse:
        """Return the members whose HTTP addresses this node knows: clients connect to them."""
        configuration, members = self._node.status().configuration, []
        for node_id, raft_address in configuration.members.items():
            address = self._node.http_address_of(node_id)
            if address:
                is_learner = node_id not in configuration.voters
                urls = [f"http://{raft_address}"], [url_of(address)]
                members.append(Member(number_of(node_id), node_id, *urls, is_learner))
        header = self.header()
        header.revision = 0
        return MemberListResponse(header, members)

    def remove_member(self, message: MemberRequest, request: Request) -> Plan[MemberListResponse]:
        """Remove a member from the cluster."""
        return self._change_member(MemberChange.REMOVE, message.id)

    def promote_member(self, message: MemberRequest, request: Request) -> Plan[MemberListResponse]:
        """Let a learner vote."""
        return self._change_member(MemberChange.PROMOTE, message.id)

    def _change_member(self, change: MemberChange, number: int) -> Plan[MemberListResponse]:
        node_id = self._member(number)
        if node_id is None:
            raise EtcdError(NOT_FOUND, "etcdserver: member not found")
        return Call(lambda node: node.change_member(change, node_id).addCallback(lambda _: self._members()))

    def move_leader(self, message: MoveLeaderRequest, request: Request) -> Plan[HeaderResponse]:
        """Transfer the leadership."""
        node_id = self._member(message.target_id)
        if node_id is None:
            raise EtcdError(PRECONDITION, "etcdserver: bad leader transferee")
        return Call(
            lambda node: node.change_member(MemberChange.TRANSFER, node_id).addCallback(lambda _: HeaderResponse(self.header()))
        )

    def _member(self, number: int) -> str | None:
        """Return the id of a member by its number in etcd."""
        members = self._node.status().configuration.members
        return next((node_id for node_id in members if number_of(node_id) == number), None)

    def hash(self, message: HashRequest, request: Request) -> Plan[HashResponse]:
        """Return a hash of all keys, to compare members at a revision."""

        def answer(store: KeyValueStore) -> Steps[HashResponse]:
            header, compact_revision = self.header(store.revision), store.oldest_revision + 2 if store.oldest_revision else -1
            found = 1  # An empty store has a hash, too.
            pairs, _ = _found(store, RangeRequest(b"\0", b"\0", revision=message.revision))
            for number, (key, record) in enumerate(pairs):
                revisions = record.create_revision, record.mod_revision
                found = crc32(b"%d %d %d " % (len(key), *revisions) + key, crc32(record.value, found))
                if number % STEP_RECORDS_COUNT == 0:
                    yield
            return HashResponse(header, found, compact_revision)

        return Read(ALL_KEYS, answer, LOCAL)

    def status(self, message: None, request: Request) -> Plan[StatusResponse]:
        """Return the status of this node."""
        status, size_bytes = self._node.status(), self.store.size_bytes + 1
        leader = 0 if self._node.leader_id is None else number_of(self._node.leader_id)
        indexes = status.commit_index, status.term, status.applied_index
        problems = [f"memberID:{alarm.member_id} alarm:{alarm.alarm.name} " for alarm in _listed(self._node.alarms.active)]
        return StatusResponse(self.header(), ETCD_VERSION, size_bytes, leader, *indexes, problems, size_bytes)

    def alarms(self, message: AlarmRequest, request: Request) -> Plan[AlarmResponse]:
        """Return the alarms that this node knows."""
        return AlarmResponse(self.header(), _listed(self._node.alarms.active) if message.action is AlarmAction.GET else [])

    def defragment(self, message: None, request: Request) -> Plan[Empty]:
        """Do nothing: the log is compacted by itself."""
        return Empty()

    def auth_status(self, message: None, request: Request) -> Plan[AuthStatusResponse]:
        """Return whether authentication is on."""
        return AuthStatusResponse(self.header(), self.logins is not None, 1)

    def authenticate(self, message: AuthenticateRequest, request: Request) -> Plan[AuthenticateResponse]:
        """Check a password. The token is the value of a Basic Authorization header, so no node has to remember it."""
        logins = self.logins
        if logins is None:
            raise EtcdError(PRECONDITION, "etcdserver: authentication is not enabled")
        token = "Basic " + b64encode(f"{message.name}:{message.password}".encode(errors="replace")).decode()

        async def ask(node: NodeService) -> AuthenticateResponse:
            try:
                await maybeDeferred(logins.user_of, token.encode(), request.peer)
            except errors.LoginNeeded as error:
                raise EtcdError(INVALID, "etcdserver: authentication failed, invalid user ID or password") from error
            return AuthenticateResponse(self.header(), token)

        return Call(ask)

    def unhealthy_reason(self, excluded: Container[str] = ()) -> str:
        """Return why clients should not use this node, or an empty string. Alarms whose names are in `excluded` do not count."""
        leader_id = self._node.leader_id
        if leader_id is None or self._node.removal is not None:
            return "RAFT NO LEADER"
        own, leader = number_of(self._node.node_id), number_of(leader_id)
        # All nodes reach the quota together. If a load balancer avoided them, no client could delete keys.
        for each in _listed(alarm for alarm in self._node.alarms.active if alarm.kind != QUOTA_EXCEEDED):
            # Only the disk of the leader matters to the writes of clients of other nodes.
            is_affected = each.member_id == own or (each.member_id == leader and each.alarm is AlarmType.NOSPACE)
            if is_affected and each.alarm.name not in excluded:
                return f"ALARM {each.alarm.name}"
        return ""


def _listed(alarms: Iterable[Alarm]) -> list[AlarmMember]:
    """Return the alarms that etcd has, too, once for each member."""
    typed = ((member, ALARM_TYPES[alarm.kind]) for alarm in alarms for member in alarm.members)
    return list(dict.fromkeys(AlarmMember(number_of(name_of(member)), kind) for member, kind in typed if kind is not None))


class EtcdCall(Struct, frozen=True):
    """A call with a response to each request. `name` is that of gRPC, and `paths` are those of the JSON gateway below /v3/."""

    name: str
    paths: tuple[str, ...]
    permission: Permission
    #: None if the request has no members.
    message: type[Struct] | None
    plan: Callable[[EtcdService, Any, Request], Plan[Any]]
    #: The client may send more requests in the same stream, and gets a response to each.
    is_stream: bool = False


CALLS: Final = (
    EtcdCall("KV/Range", ("kv/range",), READER, RangeRequest, EtcdService.range),
    EtcdCall("KV/Put", ("kv/put",), WRITER, PutRequest, EtcdService.put),
    EtcdCall("KV/DeleteRange", ("kv/deleterange",), WRITER, DeleteRangeRequest, EtcdService.delete_range),
    EtcdCall("KV/Txn", ("kv/txn",), WRITER, TxnRequest, EtcdService.txn),
    EtcdCall("KV/Compact", ("kv/compaction",), ADMIN, CompactionRequest, EtcdService.compact),
    EtcdCall("Lease/LeaseGrant", ("lease/grant",), WRITER, LeaseGrantRequest, EtcdService.grant_lease),
    EtcdCall("Lease/LeaseKeepAlive", ("lease/keepalive",), WRITER, LeaseRequest, EtcdService.keep_alive, is_stream=True),
    EtcdCall("Lease/LeaseRevoke", ("lease/revoke", "kv/lease/revoke"), WRITER, LeaseRequest, EtcdService.revoke_lease),
    EtcdCall("Lease/LeaseTimeToLive", ("lease/timetolive", "kv/lease/timetolive"), READER, LeaseRequest, EtcdService.times),
    EtcdCall("Lease/LeaseLeases", ("lease/leases", "kv/lease/leases"), READER, None, EtcdService.list_leases),
    EtcdCall("Maintenance/Status", ("maintenance/status",), READER, None, EtcdService.status),
    EtcdCall("Maintenance/Alarm", ("maintenance/alarm",), READER, AlarmRequest, EtcdService.alarms),
    EtcdCall("Maintenance/Defragment", ("maintenance/defragment",), READER, None, EtcdService.defragment),
    EtcdCall("Cluster/MemberList", ("cluster/member/list",), BEFORE_LOGIN, None, EtcdService.members),
    EtcdCall("Cluster/MemberRemove", ("cluster/member/remove",), ADMIN, MemberRequest, EtcdService.remove_member),
    EtcdCall("Cluster/MemberPromote", ("cluster/member/promote",), ADMIN, MemberRequest, EtcdService.promote_member),
    EtcdCall("Maintenance/MoveLeader", ("maintenance/transfer-leadership",), ADMIN, MoveLeaderRequest, EtcdService.move_leader),
    EtcdCall("Maintenance/HashKV", ("maintenance/hash",), READER, HashRequest, EtcdService.hash),
    EtcdCall("Maintenance/Hash", (), READER, Empty, lambda service, _, request: service.hash(HashRequest(), request)),
    EtcdCall("Auth/AuthStatus", ("auth/status",), BEFORE_LOGIN, None, EtcdService.auth_status),
    EtcdCall("Auth/Authenticate", ("auth/authenticate",), BEFORE_LOGIN, AuthenticateRequest, EtcdService.authenticate),
)


def number_of(name: str) -> int:
    """Return the id of a cluster or member, which are numbers in etcd."""
    return int.from_bytes(blake2b(name.encode(), digest_size=8).digest(), "big") % (2**63 - 1) + 1


# --- ranges -----------------------------------------------------------------------------------------

#: The keys of a range that are needed, and their number in the whole range, or None if all of them are needed.
_Found: TypeAlias = tuple[Iterator[tuple[bytes, Record]], int | None]
#: Those of the reads of earlier revisions in a transaction, by the id() of the RangeRequest.
_Past: TypeAlias = Mapping[int, _Found]


def bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    """Return a range as in `hraft.kv.commands`."""
    return key, TO_THE_LAST if range_end == b"\0" else range_end or None


def _found(store: KeyValueStore, request: RangeRequest) -> _Found:
    """Return the keys of now, or of an earlier revision. The iterator stays valid while the store changes."""
    start, end = bounds(request.key, request.range_end)
    if request.revision > 0:
        revision = request.revision - 1
        if revision > store.revision:
            raise EtcdError(*_REFUSALS["bad_revision"])
        if 0 < store.oldest_revision >= revision != store.revision:
            raise EtcdError(*_REFUSALS["compacted"])
        return store.range_at(revision, start, end), None
    if end is None:
        record = store.get(start)
        return iter(() if record is None else ((start, record),)), None
    count = store.count(start, end)
    if request.count_only:
        return iter(()), count
    needed_count = request.limit if request.limit > 0 and _is_plain(request) else count
    return store.range_as_of_now(start, end, needed_count), count


_SORT_KEYS: Final = {
    SortTarget.KEY: attrgetter("key"),
    SortTarget.VERSION: attrgetter("version"),
    SortTarget.CREATE: attrgetter("create_revision"),
    SortTarget.MOD: attrgetter("mod_revision"),
    SortTarget.VALUE: attrgetter("value"),
}


def _is_plain(request: RangeRequest) -> bool:
    """Return whether the response has the first keys of the range, unfiltered. Without an order, etcd limits before it sorts."""
    filters = request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision
    is_ascending = request.sort_target is SortTarget.KEY and request.sort_order is SortOrder.ASCEND
    return not any(filters) and (is_ascending or request.sort_order is SortOrder.NONE)


def shaped(
    request: RangeRequest, pairs: Iterable[tuple[bytes, Record]], count: int | None, header: ResponseHeader
) -> Steps[RangeResponse]:
    """Filter, sort and limit the keys of a range.

    `count` is the number of keys in the range; None if `pairs` has all of them.
    """
    is_plain = _is_plain(request)
    needed_count = 0 if request.count_only else request.limit if request.limit > 0 and is_plain else sys.maxsize
    mod_revisions = range(request.min_mod_revision, (request.max_mod_revision or 2**63) + 1)
    create_revisions = range(request.min_create_revision, (request.max_create_revision or 2**63) + 1)
    kvs: list[KeyValue] = []
    found_count = 0
    for found_count, (key, record) in enumerate(pairs, 1):
        if len(kvs) < needed_count:
            kv = key_value(key, record)
            if kv.mod_revision in mod_revisions and kv.create_revision in create_revisions:
                kvs.append(kv)
        if found_count % STEP_RECORDS_COUNT == 0:
            yield
    count = found_count if count is None else count
    if request.count_only:
        return RangeResponse(header, count=count)
    has_more = 0 < request.limit < (count if is_plain else len(kvs))
    if not is_plain or request.sort_target is not SortTarget.KEY:
        is_descending = request.sort_order is SortOrder.DESCEND
        kvs = yield from _sorted(kvs, _SORT_KEYS[request.sort_target], is_descending, max(0, request.limit))
    if request.keys_only:
        for number, kv in enumerate(kvs):
            kv.value = b""
            if number % STEP_RECORDS_COUNT == 0:
                yield
    return RangeResponse(header, kvs, has_more, count)


def _sorted(kvs: list[KeyValue], key: Any, is_descending: bool, limit: int) -> Steps[list[KeyValue]]:
    """Return the first `limit` keys in this order, or all if it is 0.

    This empties `kvs` in steps, because freeing a million keys at once would take 100 ms.
    """
    parts, merged = [], []
    while kvs:
        parts.append(sorted(kvs[-_SORTED_KEYS_COUNT:], key=key, reverse=is_descending))
        del kvs[-_SORTED_KEYS_COUNT:]
        yield
    parts.reverse()
    for kv in islice(merge(*parts, key=key, reverse=is_descending), limit or None):
        merged.append(kv)
        if len(merged) % STEP_RECORDS_COUNT == 0:
            yield
    for part in parts:
        part.clear()
        yield
    return merged


def key_value(key: bytes, record: Record) -> KeyValue:
    """Return a key with its record."""
    return KeyValue(key, record.create_revision + 1, record.mod_revision + 1, record.version, record.value, record.lease)


def _pair(pair: Any) -> KeyValue | None:
    return None if pair is None else key_value(pair.key, pair.record)


def _deleted(done: DeleteDone, header: ResponseHeader) -> DeleteRangeResponse:
    return DeleteRangeResponse(header, done.deleted_count, [key_value(pair.key, pair.record) for pair in done.previous])


# --- transactions -----------------------------------------------------------------------------------


def transaction_of(request: TxnRequest) -> Transaction:
    """Return the transaction of the store. Raises EtcdError for an invalid one."""
    transaction = _transaction(request)
    try:
        transaction.check()
    except TransactionTooLarge as error:
        raise EtcdError(INVALID, "etcdserver: too many operations in txn request") from error
    except ValueError as error:
        raise EtcdError(INVALID, "etcdserver: duplicate key given in txn request") from error
    return transaction


def _transaction(request: TxnRequest) -> Transaction:
    then, otherwise = tuple(map(_operation, request.success)), tuple(map(_operation, request.failure))
    return Transaction(tuple(map(_compare, request.compare)), then, otherwise)


def _operation(operation: RequestOp) -> Operation:
    if operation.request_put is not None:
        return _put(operation.request_put)
    if operation.request_delete_range is not None:
        return _delete(operation.request_delete_range)
    if operation.request_txn is not None:
        return _transaction(operation.request_txn)
    request = operation.request_range
    if request is None:
        raise EtcdError(INVALID, "etcdserver: key not found")
    _check_key(request.key)
    start, end = bounds(request.key, request.range_end)
    if request.count_only or request.revision > 0:
        return GetRange(start, end, 1, keys_only=True)
    needs_values = not request.keys_only or request.sort_target is SortTarget.VALUE
    return GetRange(start, end, request.limit if request.limit > 0 and _is_plain(request) else None, not needs_values)


def _put(request: PutRequest) -> Put:
    _check_key(request.key)
    if request.ignore_value and request.value:
        raise EtcdError(INVALID, "etcdserver: value is provided")
    if request.ignore_lease and request.lease:
        raise EtcdError(INVALID, "etcdserver: lease is provided")
    lease = request.lease if request.lease >= 0 else _NO_LEASE
    return Put(request.key, request.value, lease, request.prev_kv, request.ignore_value, request.ignore_lease)


def _delete(request: DeleteRangeRequest) -> DeleteRange:
    _check_key(request.key)
    return DeleteRange(*bounds(request.key, request.range_end), request.prev_kv)


_RELATIONS: Final = {
    CompareResult.EQUAL: "=",
    CompareResult.GREATER: ">",
    CompareResult.LESS: "<",
    CompareResult.NOT_EQUAL: "!=",
}


def _compare(compare: Compare) -> commands.Compare:
    """Return the comparison of the store."""
    _check_key(compare.key)
    start, end = bounds(compare.key, compare.range_end)
    relation: Any = _RELATIONS[compare.result]
    target: Any = ("version", "create_revision", "mod_revision", "value", "lease")[compare.target]
    operand = getattr(compare, target)
    always, never = commands.Compare(start, "version", "<", 2**63 - 1, end), commands.Compare(start, "version", "<", 0, end)
    if compare.target is CompareTarget.VALUE:
        return commands.Compare(start, target, relation, operand, end)
    if compare.target in (CompareTarget.CREATE, CompareTarget.MOD) and operand > 0:
        if operand == 1 and relation != ">":
            # No key has revision 1 in etcd, but the store's first revision has this number there.
            return {"=": never, "!=": always, "<": commands.Compare(start, target, "<", 1, end)}[relation]
        operand -= 1
    if operand < 0:
        return always if relation in (">", "!=") else never
    return commands.Compare(start, target, relation, operand, end)


def _responses(
    request: TxnRequest, done: Transacted | TransactionDone, revisions: _Revisions, past: _Past
) -> Steps[list[ResponseOp]]:
    responses = []
    for operation, result in zip(request.success if done.succeeded else request.failure, done.results, strict=True):
        if isinstance(result, TransactionDone):
            nested = yield from _responses(cast(TxnRequest, operation.request_txn), result, revisions, past)
            responses.append(ResponseOp(response_txn=TxnResponse(ResponseHeader(), result.succeeded, nested)))
            continue
        header = ResponseHeader(revision=revisions.after(result) + 1)
        if isinstance(result, PutDone):
            responses.append(ResponseOp(response_put=PutResponse(header, _pair(result.previous))))
        elif isinstance(result, DeleteDone):
            responses.append(ResponseOp(response_delete_range=_deleted(result, header)))
        else:
            wanted = cast(RangeRequest, operation.request_range)
            present = ((pair.key, pair.record) for pair in result.pairs), result.count
            found = yield from shaped(wanted, *past.get(id(wanted), present), header)
            responses.append(ResponseOp(response_range=found))
    return responses


def _has_past_reads(request: TxnRequest) -> bool:
    """Return whether a transaction reads earlier revisions."""
    return any(
        (each.request_range is not None and each.request_range.revision > 0)
        or (each.request_txn is not None and _has_past_reads(each.request_txn))
        for each in (*request.success, *request.failure)
    )


class _PastReads:
    """The reads of earlier revisions in a transaction. The store does not execute them, since their results cannot change.

    They have the limits that the store has for its own reads.
    """

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store
        #: The keys, or the code and the text of the error, by the id() of the RangeRequest.
        self.found: dict[int, _Found] = {}
        self.unavailable: dict[int, tuple[int, str]] = {}
        #: What the present branch has read so far.
        self._keys_count = self._size_bytes = 0

    def of(self, request: TxnRequest) -> Steps[_PastReads]:
        """Read for both branches. Only one of them is executed, so the larger one counts."""
        before = most = self._keys_count, self._size_bytes
        for branch in (request.success, request.failure):
            self._keys_count, self._size_bytes = before
            for operation in branch:
                wanted = operation.request_range
                if operation.request_txn is not None:
                    yield from self.of(operation.request_txn)
                elif wanted is not None and wanted.revision > 0:
                    try:
                        self.found[id(wanted)] = yield from self._read(wanted)
                    except EtcdError as error:
                        self.unavailable[id(wanted)] = error.code, str(error)
                        break  # This branch fails if it is executed.
                    yield
            else:
                most = max(most[0], self._keys_count), max(most[1], self._size_bytes)
        self._keys_count, self._size_bytes = most
        return self

    def _read(self, request: RangeRequest) -> Steps[_Found]:
        needed_count = 0 if request.count_only else request.limit if request.limit > 0 and _is_plain(request) else sys.maxsize
        needs_values = not request.keys_only or request.sort_target is SortTarget.VALUE
        pairs, count = [], 0
        for count, (key, record) in enumerate(_found(self._store, request)[0], 1):
            if count <= needed_count:
                pairs.append((key, record))
                self._keys_count += 1
                self._size_bytes += len(key) + (len(record.value) if needs_values else 0)
                if self._keys_count > limits.TRANSACTION_KEYS_COUNT or self._size_bytes > limits.TRANSACTION_BYTES:
                    raise EtcdError(*_READS_TOO_MUCH)
            if count % STEP_RECORDS_COUNT == 0:
                yield
        return iter(pairs), count


#: Ids of leases that never exist. The store rejects a transaction with such a lease, but only if it executes that branch.
_NO_LEASE: Final = 2**63 - 1
#: Those that stand for reads of earlier revisions that fail, by the code and the text of the error.
_UNAVAILABLE: Final = {_REFUSALS["compacted"]: 2**63 - 2, _REFUSALS["bad_revision"]: 2**63 - 3, _READS_TOO_MUCH: 2**63 - 4}


def _without(unavailable: Mapping[int, tuple[int, str]], request: TxnRequest, transaction: Transaction) -> Transaction:
    """Return a transaction that the store rejects if it executes a branch with an unavailable read.

    `unavailable` has the error of each such read by its id().
    """

    def branch(asked: Sequence[RequestOp], operations: Sequence[Operation]) -> Iterator[Operation]:
        for each in asked:
            if id(each.request_range) in unavailable:
                yield Put(b"", b"", _UNAVAILABLE[unavailable[id(each.request_range)]])  # No client can write the empty key.
                return
        for each, operation in zip(asked, operations, strict=True):
            nested = each.request_txn
            yield operation if nested is None else _without(unavailable, nested, cast(Transaction, operation))

    then, otherwise = branch(request.success, transaction.then), branch(request.failure, transaction.otherwise)
    return Transaction(transaction.compare, tuple(then), tuple(otherwise))


class _Revisions:
    """The store's revision after each operation of a transaction."""

    def __init__(self, transacted: Transacted) -> None:
        self._last = transacted.revision
        self._has_written = False
        self._writes = any(map(_writes, _flattened(transacted.results)))

    def after(self, result: OperationDone) -> int:
        """Return the revision after the next operation, which had this result."""
        self._has_written = self._has_written or _writes(result)
        return self._last if self._has_written or not self._writes else self._last - 1


def _writes(result: OperationDone) -> bool:
    return isinstance(result, PutDone) or (isinstance(result, DeleteDone) and result.deleted_count > 0)


def _flattened(results: Sequence[OperationDone]) -> Iterator[OperationDone]:
    for result in results:
        if isinstance(result, TransactionDone):
            yield from _flattened(result.results)
        else:
            yield result
