"""Plans, which describe the work that a request asks for, and `Executor`, which executes them.

A handler parses the request, and returns one of these values:

    handler(request) --> Read(touches, answer)     read the store once it is fresh enough, and return answer(store)
                     --> Write(command, answer)    commit the command, and return answer(result)
                     --> Call(ask, touches)        return ask(node); used for all other work
                     --> Then(plan, answer)        execute another plan first, and return answer(its result)
                     --> Response                  a finished response, which needs no further work

The `touches` of a plan are the keys, leases and sessions that it uses. The user's access to all of them is checked before the
plan is executed.
"""

from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterable
from contextlib import suppress
from typing import Any, Final, cast

import msgspec
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from hraft import limits
from hraft.errors import HraftError, NotLeader, OutcomeUnknown
from hraft.execution.permissions import Touch, touches_of
from hraft.feature_level import JOURNAL_LEVEL
from hraft.http.messages import Header, Response, header
from hraft.http.problems import Problem, retry_later
from hraft.http.turns import Scheduler
from hraft.kv.commands import Command, ExpireLeases, encode_command, stamped
from hraft.kv.results import LeaseEnded, NotDone, Refused, Result, Written, result_of
from hraft.kv.store import KeyValueStore
from hraft.net.addresses import url_of
from hraft.node import Applied, NodeService
from hraft.node.interface import ReadLevel
from hraft.steps import Steps

#: What the `answer` callback of a plan may return:
#:
#: - the final result for the client;
#: - a generator that renders the result in steps, if the result may be large;
#: - a follow-up plan. Permissions are not checked again for it, so the `touches` of the first plan must include everything that
#:   the follow-up plan uses.
type Answer[T] = "T | Steps[T] | Plan[T]"


# --- plans ------------------------------------------------------------------------------------------


class Freshness(msgspec.Struct, frozen=True):
    """How recent the data of a read must be.

    If `level` is None, the read is a stale read: the node responds from its local data without contacting the leader.

    The other fields apply only to a stale read with `shows_age`. The response to such a read reports the age of the data in a
    header. The read is refused if the local data may be older than `max_lag_ms`, or if its revision is below `min_revision`.
    """

    level: ReadLevel | None = ReadLevel.LINEARIZABLE
    max_lag_ms: int | None = None
    min_revision: int | None = None
    shows_age: bool = False


LINEARIZABLE: Final = Freshness()
LOCAL: Final = Freshness(None)


class Read[T](msgspec.Struct, frozen=True):
    """A plan that calls `answer` with the local store, after making sure that the store satisfies `freshness`."""

    touches: tuple[Touch, ...]
    answer: Callable[[KeyValueStore], Answer[T]]
    freshness: Freshness = LINEARIZABLE


class Write[T](msgspec.Struct, frozen=True):
    """A plan that commits a command, and then calls `answer` with the result.

    If the store rejects the command, the request fails and `answer` is not called.

    By default, a follower forwards the command to the leader. Three fields change what a follower does:

    - If `location` is set, the follower redirects the client to that path on the leader.
    - If `is_forwarded` is false, the follower responds with the error 421.
    - If `waits_until_applied` is true, the follower forwards the command, but responds only after it has applied the command
      locally. See `submit_and_apply`.
    """

    command: Command
    answer: Callable[[Result], Answer[T]]
    location: bytes | None = None
    is_forwarded: bool = True
    waits_until_applied: bool = False

    @property
    def touches(self) -> Iterable[Touch]:
        """The keys, leases and sessions that the command uses."""
        return touches_of(self.command)


class Call[T](msgspec.Struct, frozen=True):
    """A plan that calls `ask` with the node, for work that `Read` and `Write` do not cover, such as adding a member."""

    ask: Callable[[NodeService], Answer[T] | Awaitable[Answer[T]]]
    touches: tuple[Touch, ...] = ()
    #: The keys that `ask` writes directly, without a `Write` plan, so that the access log can list them. Each key maps to the
    #: revision of its write, or to None while that revision is unknown.
    puts: dict[bytes, int | None] | None = None


class Then[T](msgspec.Struct, frozen=True):
    """A plan that executes another plan, and then calls `answer` with that plan's result."""

    plan: Plan[Any]
    answer: Callable[[Any], Answer[T]]

    @property
    def touches(self) -> Iterable[Touch]:
        """The keys, leases and sessions that the inner plan uses."""
        return uses(self.plan)


type Plan[T] = Read[T] | Write[T] | Call[T] | Then[T] | T


def uses(plan: Plan[Any]) -> Iterable[Touch]:
    """Return the keys, leases and sessions that the user must have access to for this plan."""
    return plan.touches if isinstance(plan, (Read, Write, Call, Then)) else ()


def is_local(plan: Plan[Any]) -> bool:
    """Return whether a plan is certain to write nothing, and can be answered from local data without a leader.

    Such a plan may still wait, and the node may apply more entries during the wait.
    """
    if isinstance(plan, Then):
        return is_local(plan.plan)
    return plan.freshness.level is None if isinstance(plan, Read) else not isinstance(plan, (Write, Call))


# --- executing plans --------------------------------------------------------------------------------

AGE: Final = b"X-Hraft-Age-Ms"


def age_ms(node: NodeService) -> int | None:
    """Return how old the node's data may be in milliseconds, rounded up, or None if it has not been up to date since startup.

    On a follower, the real age may be higher by up to an election timeout.
    """
    age_seconds = node.age_seconds()
    return None if age_seconds is None else int(age_seconds * 1000) + 1


def check_caught_up(node: NodeService) -> None:
    """Raise Problem if this node has not caught up with the cluster since it started.

    Until the node has caught up, its store may lack keys that it had before the restart. A stale read may return old values, but
    must not miss keys.
    """
    if not node.has_caught_up:
        raise retry_later(
            "catching_up",
            "this node has not caught up since its start, so keys may be missing; try again soon, or use another node. If "
            "the majority of the members is lost permanently, `hraft recover` makes the data available again",
        )


async def until_applied(node: NodeService, index: int) -> None:
    """Wait until this node has applied the committed entry at `index`.

    Raises OutcomeUnknown if that fails, at the latest after the read timeout.
    """
    try:
        await node.when_applied(index)
    except HraftError as error:
        raise OutcomeUnknown(f"committed as entry {index}, but not applied on this node yet: {error}") from None


def submit_and_apply(node: NodeService, line: bytes) -> Deferred[Applied]:
    """Like `NodeService.submit`, but fire only when this node has applied the command, so that local reads show it."""

    def wait(applied: Applied) -> Applied | Deferred[Applied]:
        if applied.forwarded_to is None:
            return applied
        return Deferred.fromCoroutine(until_applied(node, applied.index)).addCallback(lambda _: applied)

    return node.submit(line).addCallback(wait)


class Executor:
    """Executes plans on one node, and schedules the rendering of large responses.

    `user` and the time from `wall_seconds` are the stamp of each write, if the cluster's feature level has stamps.
    """

    def __init__(self, node: NodeService, scheduler: Scheduler, wall_seconds: Callable[[], float], user: str = "") -> None:
        self.user = user
        self._wall_seconds = wall_seconds
        self._node = node
        self._scheduler = scheduler

    def execute[T](self, plan: Plan[T]) -> T | Deferred[T]:
        """Execute a plan, and return its result for the client. Raises or fails with Problem or an error from `hraft.errors`."""
        node = self._node
        # Compare types with `is` for speed: four `isinstance` checks that do not match take a microsecond.
        if type(plan) is Read:
            wanted = plan.freshness
            if wanted.level is not None:
                return node.confirm_read(wanted.level).addCallback(self._read, plan)
            # Fast path: on a node that has caught up, a LOCAL read needs none of the checks in `_read_here`.
            return self._read(None, plan) if wanted is LOCAL and node.has_caught_up else self._read_here(plan)
        if type(plan) is Write:
            if plan.location is not None or not plan.is_forwarded:
                return self._write_here(plan)
            # A follower forwards the PUT or other write to the leader: see `hraft.node.forwarding`.
            line = self._encode(plan.command)
            submitted = submit_and_apply(node, line) if plan.waits_until_applied else node.submit(line)
            return submitted.addCallback(self._written, plan)
        if type(plan) is Call:
            return self._ask(plan)
        if type(plan) is Then:
            result = self.execute(plan.plan)
            if isinstance(result, Deferred):
                return result.addCallback(lambda result: self._rendered(plan.answer(result)))
            return self._rendered(plan.answer(result))
        return cast(T, plan)

    def _ask[T](self, plan: Call[T]) -> T | Deferred[T]:
        answer: Any = plan.ask(self._node)
        if isinstance(answer, Coroutine):
            answer = Deferred.fromCoroutine(answer)
        rendered: T | Deferred[T] = answer.addCallback(self._rendered) if isinstance(answer, Deferred) else self._rendered(answer)
        return rendered

    def _rendered[T](self, answer: Answer[T]) -> T | Deferred[T]:
        return self._scheduler.long_work.run(answer) if isinstance(answer, Generator) else self.execute(answer)

    # --- reads -----------------------------------------------------------------------------------

    def _read[T](self, _: object, plan: Read[T]) -> T | Deferred[T]:
        # The state machine is a KeyValueStore on every node whose handlers read keys.
        answer = plan.answer(self._node.state_machine)  # type: ignore[arg-type]
        return answer if isinstance(answer, Response) else self._rendered(answer)

    def _read_here[T](self, plan: Read[T]) -> T | Deferred[T]:
        """Answer from this node's own data. Raise Problem if it is too old for the client."""
        check_caught_up(self._node)
        wanted = plan.freshness
        if not wanted.shows_age:
            return self._read(None, plan)
        found_ms, revision = age_ms(self._node), cast(KeyValueStore, self._node.state_machine).revision
        # A client that switches nodes passes the last revision that it has seen as `min_revision`, so that it never sees older
        # data than before (monotonic reads, Section 6.4.1).
        if wanted.min_revision is not None and revision < wanted.min_revision:
            detail = f"this node is at revision {revision}, before min_revision={wanted.min_revision}"
            raise retry_later("too_stale", detail, revision=revision, age_ms=found_ms)
        if wanted.max_lag_ms is not None and (found_ms is None or found_ms > wanted.max_lag_ms):
            said = "its age is unknown" if found_ms is None else f"it may be {found_ms} ms old"
            detail = f"the data on this node is older than max_lag={wanted.max_lag_ms}: {said}"
            raise retry_later("too_stale", detail, age_ms=found_ms)
        age = "unknown" if found_ms is None else str(found_ms)
        try:
            answer = self._read(None, plan)
        except Problem as problem:  # Errors such as "key not found" are also based on stale data, so report the age.
            problem.headers[AGE] = age
            raise
        return _with(answer, varying=(AGE, age.encode()))

    # --- writes ----------------------------------------------------------------------------------

    def _encode(self, command: Command) -> bytes:
        line = encode_command(command)
        if self._node.feature_level < JOURNAL_LEVEL:
            return line
        return stamped(command, line, self.user, int(self._wall_seconds()))

    def _write_here[T](self, plan: Write[T]) -> T | Deferred[T]:
        """Commit a command if this node is the leader. On a follower, refer the client to the leader instead of forwarding."""
        node = self._node
        if plan.location is None:
            line = self._encode(plan.command)
            return node.propose(line).addErrback(self._not_leader, line).addCallback(self._written, plan)
        if not node.can_reach_leader:
            # Wait for a reachable leader, so that the client is not redirected to a leader that has died.
            return node.find_leader().addCallback(lambda _: self._write_here(plan))
        redirection: Any = self._redirection(plan.location)
        return self.execute(msgspec.structs.replace(plan, location=None)) if redirection is None else redirection

    def _not_leader(self, failure: Failure, line: bytes) -> Deferred[Applied]:
        """Handle NotLeader after proposing the command `line`.

        If the leader is reachable, re-raise the error, which refers the client to that leader. Otherwise the leader may have
        died, so wait for a new leader and propose again, because this node may be the new leader.
        """
        failure.trap(NotLeader)
        if self._node.can_reach_leader:
            failure.raiseException()
        return self._node.find_leader().addCallback(lambda _: self._node.propose(line))

    def _redirection(self, location: bytes) -> Response | None:
        """Return a redirect to the leader (307), or None on the leader. Raise NotLeader if the leader's address is unknown."""
        leader = self._node.leader()
        if leader is None or not leader.http_address:
            raise NotLeader(None if leader is None else leader.node_id)
        if leader.node_id == self._node.node_id:
            return None
        return Response(307, varying=(header(b"Location", url_of(leader.http_address) + location.decode("latin-1")),))

    def _written[T](self, applied: Applied, plan: Write[T]) -> T | Deferred[T]:
        result = result_of(applied.result)
        if not isinstance(result, Written):  # Fast path: `Written` is the most common result, and needs no more checks.
            if isinstance(result, (NotDone, Refused)):
                raise result.error()
            if isinstance(result, LeaseEnded) and result.remaining_count:
                deleting = Deferred.fromCoroutine(self._delete_remaining_keys(result, plan.waits_until_applied))
                return deleting.addCallback(
                    lambda ended: self._written(Applied(applied.index, ended, applied.forwarded_to), plan)
                )
        found = plan.answer(result)
        answer = found if isinstance(found, Response) else self._rendered(found)
        if applied.forwarded_to is None:
            return answer
        return _with(answer, header(b"X-Hraft-Served-By", applied.forwarded_to))

    async def _delete_remaining_keys(self, ended: LeaseEnded, waits_until_applied: bool) -> LeaseEnded:
        """Delete the remaining keys of a lease that has ended, and return a result with the revision of the last deletion.

        One log entry deletes only a limited number of keys, so a lease with many keys needs several entries.
        """
        node, revision = self._node, ended.revision
        line = encode_command(ExpireLeases(()))
        # Ignore errors: the lease has already ended, and the leader deletes the remaining keys in any case.
        with suppress(HraftError):
            for _ in range(0, ended.remaining_count, limits.LEASE_SLICE_KEYS_COUNT):
                applied = await (submit_and_apply(node, line) if waits_until_applied else node.submit(line))
                result = result_of(applied.result)
                assert isinstance(result, LeaseEnded)
                revision = result.revision
        return LeaseEnded(revision, ended.deleted_count)


def _with[T](answer: T | Deferred[T], *headers: Header, varying: Header | None = None) -> T | Deferred[T]:
    """Add headers to a response, or to the result of a Deferred.

    A result that is not a `Response` belongs to a protocol without such headers, and is returned unchanged.
    """
    if isinstance(answer, Deferred):
        return answer.addCallback(_with, *headers, varying=varying)
    if not isinstance(answer, Response):
        return answer
    all_varying = answer.varying if varying is None else (*answer.varying, varying)
    return msgspec.structs.replace(answer, headers=(*answer.headers, *headers), varying=all_varying)
