"""What the calls of etcd's v3 API do. Independent of JSON and HTTP, so that other protocols can call them, too.

Revisions start at 1 in etcd and at 0 in hraft's store, so each revision that clients see is one higher than the store's. 0 means
"no such key", "now" or "the latest" in both directions.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Container, Iterable
from contextlib import suppress
from hashlib import blake2b
from typing import Any, Final, cast
from zlib import crc32

from msgspec import Struct
from twisted.internet.defer import maybeDeferred

from hraft import errors, limits
from hraft.auth.logins import Logins
from hraft.etcd.errors import (
    INVALID,
    NOT_FOUND,
    OUT_OF_RANGE,
    PRECONDITION,
    REFUSALS,
    EtcdError,
    check_key,
)
from hraft.etcd.lock_queues import LockQueues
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
    DeleteRangeRequest,
    DeleteRangeResponse,
    Empty,
    HashRequest,
    HashResponse,
    HeaderResponse,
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
    ResponseHeader,
    StatusResponse,
    TxnRequest,
    TxnResponse,
    WatchCreateRequest,
)
from hraft.etcd.ranges import bounds, deleted_of, found_in, key_value, previous_of, shaped
from hraft.etcd.transactions import NO_LEASE, delete_of, plan_of, put_of
from hraft.etcd.writes import applied_write
from hraft.http.messages import Request, Response
from hraft.http.problems import Problem
from hraft.kv.commands import (
    Compact,
    GrantLease,
    Put,
    RevokeLease,
    Set,
    Transaction,
)
from hraft.kv.results import (
    DeleteDone,
    LeaseEnded,
    LeaseGranted,
    PutDone,
    Result,
    Transacted,
    Written,
)
from hraft.kv.store import KeyValueStore
from hraft.long_work import Steps
from hraft.member_names import name_of
from hraft.net.addresses import url_of
from hraft.node import NodeService
from hraft.node.health import (
    BACKUP_FAILED,
    DATA_LOST,
    DISK_FULL,
    FOREIGN_MEMBER,
    QUOTA_EXCEEDED,
    SPLIT_BRAIN,
    STATE_DIFFERS,
    USERS_MISSING,
    USERS_OUTDATED,
    Alarm,
    AlarmKind,
)
from hraft.peers.interface import MemberChange
from hraft.web.bodies import STEP_BYTES, STEP_RECORDS_COUNT
from hraft.web.guard import logged_in
from hraft.web.permissions import ADMIN, ALL_KEYS, BEFORE_LOGIN, READER, WRITER, Keys, OfLease, Permission
from hraft.web.plans import LINEARIZABLE, LOCAL, Call, Plan, Read, check_caught_up, until_applied
from hraft.web.routing import Endpoint
from hraft.web.store.leases import LeaseClock

#: The version that clients see. They choose the path and the form of requests by it.
ETCD_VERSION: Final = "3.5.0"
_LEASE_TTL_SECONDS = 9_000_000_000
_SHORTEST_LEASE_SECONDS = 2

#: Alarms by their kind in hraft. Those with None are not listed, because clients of etcd avoid a node that lists any alarm.
ALARM_TYPES: Final[dict[AlarmKind, AlarmType | None]] = {
    DISK_FULL: AlarmType.NOSPACE,
    QUOTA_EXCEEDED: AlarmType.NOSPACE,
    STATE_DIFFERS: AlarmType.CORRUPT,
    USERS_OUTDATED: None,
    USERS_MISSING: None,
    DATA_LOST: None,
    BACKUP_FAILED: None,
    FOREIGN_MEMBER: None,
    SPLIT_BRAIN: None,
}


class EtcdService:
    """Makes the plans of the calls for one node (see CALLS).

    Each method gets the message of the client, and the request that has brought it. They raise EtcdError, and so do their plans,
    or else errors that `error_of` translates.
    """

    def __init__(self, node: NodeService, leases: LeaseClock, logins: Logins | None = None) -> None:
        self._node = node
        self._leases = leases
        self.logins = logins
        self.clock = leases.clock
        self.queues = LockQueues(node, self.clock)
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
        check_key(message.key)

        def steps(store: KeyValueStore) -> Steps[RangeResponse]:
            found, count = yield from found_in(store, message)
            return (yield from shaped(message, found, count, self.header(store.revision)))

        def answer(store: KeyValueStore) -> RangeResponse | Steps[RangeResponse]:
            is_usual = message == RangeRequest(message.key, serializable=message.serializable)
            record = store.get(message.key) if is_usual else None
            if record is None or len(record.value) > STEP_BYTES:
                return steps(store)
            return RangeResponse(self.header(store.revision), [key_value(message.key, record)], count=1)

        return Read((Keys(*bounds(message.key, message.range_end)),), answer, LOCAL if message.serializable else LINEARIZABLE)

    def put(self, message: PutRequest, request: Request) -> Plan[PutResponse]:
        """Set a key."""
        put = put_of(message)
        if put.lease == NO_LEASE:
            raise errors.LeaseNotFound
        if put == Put(put.key, put.value):  # The usual request. A transaction would take four times as long to apply.
            return applied_write(
                Set(put.key, put.value), lambda written: PutResponse(self.header(cast(Written, written).revision))
            )

        def answer(result: Result) -> PutResponse:
            transacted = cast(Transacted, result)
            return PutResponse(self.header(transacted.revision), previous_of(cast(PutDone, transacted.results[0]).previous))

        return applied_write(Transaction((), (put,)), answer)

    def delete_range(self, message: DeleteRangeRequest, request: Request) -> Plan[DeleteRangeResponse]:
        """Delete keys."""

        def answer(result: Result) -> DeleteRangeResponse:
            transacted = cast(Transacted, result)
            return deleted_of(cast(DeleteDone, transacted.results[0]), self.header(transacted.revision))

        return applied_write(Transaction((), (delete_of(message),)), answer)

    def txn(self, message: TxnRequest, request: Request) -> Plan[TxnResponse]:
        """Execute a transaction."""
        return plan_of(message, self.header)

    def compact(self, message: CompactionRequest, request: Request) -> Plan[HeaderResponse]:
        """Remove the history before a revision."""
        if message.revision <= 0:
            raise EtcdError(*REFUSALS["compacted"])
        if message.revision == 1:
            return HeaderResponse(self.header())
        return applied_write(Compact(message.revision - 1), lambda _: HeaderResponse(self.header()))

    def watch(self, message: WatchCreateRequest, request: Request) -> Plan[int | None]:
        """Return the revision of the store after which a watch begins, None for the present one, once this node has it.

        Without a leader, the watch begins with what this node has, and gets the other changes later.
        """
        # The store's revisions are one lower, and a watch there begins after its revision. -1 is before every history.
        start = message.start_revision
        since = None if start == 0 else -1 if start < 0 else max(0, start - 2)

        async def ask(node: NodeService) -> int | None:
            if since is not None and since <= self.store.revision:
                return since
            if node.leaderless_seconds() < limits.WATCH_LEADERLESS_SECONDS:
                with suppress(errors.NotLeader, errors.ReadFailed):
                    await node.confirm_read()
            if since is None:
                check_caught_up(node)  # Otherwise the present revision may be long past.
            return since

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

        return applied_write(GrantLease(ttl_seconds, request.user), answer)

    def keep_alive(self, message: LeaseRequest, request: Request) -> Plan[LeaseResponse]:
        """Renew a lease. The response for a lease that has ended has no TTL."""

        async def ask(node: NodeService) -> LeaseResponse:
            try:
                times = await self._leases.keep_alive(message.id)
            except errors.LeaseNotFound as error:
                error.__traceback__ = None  # It is a reference cycle with the failed Deferred.
                await node.confirm_read()  # This node may still have the lease and its keys.
                return LeaseResponse(self.header(), message.id)
            return LeaseResponse(self.header(), message.id, times.ttl_seconds)

        return Call(ask, (OfLease(message.id),))

    def revoke_lease(self, message: LeaseRequest, request: Request) -> Plan[HeaderResponse]:
        """End a lease and delete its keys."""
        if message.id <= 0:
            raise errors.LeaseNotFound
        return applied_write(RevokeLease(message.id), lambda ended: HeaderResponse(self.header(cast(LeaseEnded, ended).revision)))

    def times(self, message: LeaseRequest, request: Request) -> Plan[LeaseResponse]:
        """Return the remaining time of a lease; -1 if it has ended."""

        async def ask(node: NodeService) -> LeaseResponse:
            try:
                times = await self._leases.times(message.id)
            except errors.LeaseNotFound as error:
                error.__traceback__ = None  # As in `keep_alive`.
                times = None
            await node.confirm_read()  # This node may not have applied the last keys yet, or the end of the lease.
            lease = self.store.lease(message.id)
            if times is None or lease is None:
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
        """Return all members. One that has not connected since this node has started has no address for clients."""
        configuration, members = self._node.status().configuration, []
        for node_id, raft_address in configuration.members.items():
            address = self._node.http_address_of(node_id)
            urls = [f"http://{raft_address}"], [url_of(address)] if address else []
            members.append(Member(number_of(node_id), node_id, *urls, node_id not in configuration.voters))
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
        return self._change(change, node_id, self._members)

    def _change(self, change: MemberChange, node_id: str, answer: Callable[[], Any]) -> Plan[Any]:
        """Change a member. The leader reports a refusal as final once it has waited for a while, also one that can pass."""
        voters = self._node.status().configuration.voters
        # As in etcd, a learner that lags is a failed precondition.
        can_pass = {MemberChange.REMOVE: list(voters) != [node_id], MemberChange.TRANSFER: node_id in voters}.get(change)

        async def ask(node: NodeService) -> Any:
            try:
                outcome = await node.change_member(change, node_id)
            except errors.ChangeRefused as error:
                raise errors.ChangeRefused(str(error), error.temporary or bool(can_pass)) from None
            if (change, node_id) != (MemberChange.REMOVE, node.node_id):  # A removed node receives no more entries.
                await until_applied(node, outcome.index)
            return answer()

        return Call(ask)

    def move_leader(self, message: MoveLeaderRequest, request: Request) -> Plan[HeaderResponse]:
        """Transfer the leadership."""
        node_id = self._member(message.target_id)
        if node_id is None:
            raise EtcdError(PRECONDITION, "etcdserver: bad leader transferee")
        return self._change(MemberChange.TRANSFER, node_id, lambda: HeaderResponse(self.header()))

    def _member(self, number: int) -> str | None:
        """Return the id of a member by its number in etcd."""
        members = self._node.status().configuration.members
        return next((node_id for node_id in members if number_of(node_id) == number), None)

    def hash(self, message: HashRequest, request: Request) -> Plan[HashResponse]:
        """Return a hash of all keys, to compare members at a revision."""

        def answer(store: KeyValueStore) -> Steps[HashResponse]:
            header, compact_revision = self.header(store.revision), store.oldest_revision + 2 if store.is_compacted else -1
            found = 1  # An empty store has a hash, too.
            pairs, _ = yield from found_in(store, RangeRequest(b"\0", b"\0", revision=message.revision))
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
        problems = [f"memberID:{alarm.member_id} alarm:{alarm.alarm.name} " for alarm in listed_alarms(self._node.alarms.active)]
        if not leader:
            problems.insert(0, "etcdserver: no leader")
        is_learner = self._node.node_id in status.configuration.learners
        return StatusResponse(self.header(), ETCD_VERSION, size_bytes, leader, *indexes, problems, size_bytes, is_learner)

    def alarms(self, message: AlarmRequest, request: Request) -> Plan[AlarmResponse]:
        """Return the alarms that this node knows."""
        return AlarmResponse(self.header(), listed_alarms(self._node.alarms.active) if message.action is AlarmAction.GET else [])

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
                logged_in(await maybeDeferred(logins.user_of, token.encode(), request.peer), request)
            except errors.LoginNeeded as error:
                raise EtcdError(INVALID, "etcdserver: authentication failed, invalid user ID or password") from error
            return AuthenticateResponse(self.header(), token)

        return Call(ask)

    def unhealthy_reason(self, excluded: Container[str] = (), needs_leader: bool = True) -> str:
        """Return why clients should not use this node, or an empty string. Alarms whose names are in `excluded` do not count."""
        leader_id = self._node.leader_id or (None if needs_leader else self._node.node_id)
        if leader_id is None or self._node.removal is not None:
            return "RAFT NO LEADER"
        # The check that needs no leader is a liveness probe, and a restart would not end a pause.
        if needs_leader and self._node._pause.reason:
            return self._node._pause.reason
        own, leader = number_of(self._node.node_id), number_of(leader_id)
        # All nodes reach the quota together. If a load balancer avoided them, no client could delete keys.
        for each in listed_alarms(alarm for alarm in self._node.alarms.active if alarm.kind != QUOTA_EXCEEDED):
            # Only the disk of the leader matters to the writes of clients of other nodes.
            is_affected = each.member_id == own or (each.member_id == leader and each.alarm is AlarmType.NOSPACE)
            if is_affected and each.alarm.name not in excluded:
                return f"ALARM {each.alarm.name}"
        return ""


def listed_alarms(alarms: Iterable[Alarm]) -> list[AlarmMember]:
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
    #: See `hraft.web.routing.Endpoint`.
    may_write: bool = False
    may_wait: bool = False
    #: That of its service in gRPC.
    package: str = "etcdserverpb"

    def endpoint(self, error_response: Callable[[BaseException, Problem | None], Response]) -> Endpoint:
        """Return the declaration of this call for a protocol with these errors."""
        return Endpoint(
            self.permission,
            error_response=error_response,
            may_write=self.may_write,
            may_wait=self.may_wait,
            is_open_in_pause=self.name in _STATUS_CALLS,
        )


#: The calls that a node also answers while it serves no clients because of split brain.
_STATUS_CALLS: Final = ("Maintenance/Status", "Maintenance/Alarm", "Cluster/MemberList", "Auth/AuthStatus", "Auth/Authenticate")

CALLS: Final = (
    EtcdCall("KV/Range", ("kv/range",), READER, RangeRequest, EtcdService.range),
    EtcdCall("KV/Put", ("kv/put",), WRITER, PutRequest, EtcdService.put),
    EtcdCall("KV/DeleteRange", ("kv/deleterange",), WRITER, DeleteRangeRequest, EtcdService.delete_range),
    EtcdCall("KV/Txn", ("kv/txn",), READER, TxnRequest, EtcdService.txn, may_write=True),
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
    EtcdCall("Maintenance/HashKV", ("maintenance/hash", "maintenance/hashkv"), READER, HashRequest, EtcdService.hash),
    EtcdCall("Maintenance/Hash", (), READER, Empty, lambda service, _, request: service.hash(HashRequest(), request)),
    EtcdCall("Auth/AuthStatus", ("auth/status",), BEFORE_LOGIN, None, EtcdService.auth_status),
    EtcdCall("Auth/Authenticate", ("auth/authenticate",), BEFORE_LOGIN, AuthenticateRequest, EtcdService.authenticate),
)


def number_of(name: str) -> int:
    """Return the id of a cluster or member, which are numbers in etcd."""
    return int.from_bytes(blake2b(name.encode(), digest_size=8).digest(), "big") % (2**63 - 1) + 1
