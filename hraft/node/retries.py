"""Repeats requests that were certainly not executed, so that clients notice the loss of the leader as a pause, not as an error.

If a leader is lost before it responds, the log of the next leader shows whether it had replicated the command. A command that may
have been executed is never repeated.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NoReturn, TypeVar, cast

import msgspec
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from hraft.errors import (
    DiskFull,
    HraftError,
    NodeRemoved,
    NotLeader,
    OutcomeUnknown,
    PeerUnreachable,
    ProposalDropped,
    QuotaExceeded,
    ReadFailed,
)
from hraft.node.answers import Answers
from hraft.node.environment import Conditions, Environment
from hraft.node.state_machine import Applier
from hraft.raft.node import RaftNode

#: From this feature level on, every leader refuses commands that were forwarded to it in an earlier term.
_TERM_CHECK_LEVEL = 1
#: Requests that wait for a leader. Further ones fail at once. HTTP clients cannot reach this limit.
WAITING_REQUESTS_COUNT = 4096

_NOT_EXECUTED: Final = (NotLeader, ProposalDropped, ReadFailed, PeerUnreachable)
#: Errors that another attempt on this node would not change.
_FINAL: Final = (DiskFull, QuotaExceeded, NodeRemoved)

_T = TypeVar("_T")


class Contact:
    """Which other nodes can be reached now."""

    def __init__(self, environment: Environment, node: RaftNode) -> None:
        self._node_id = environment.node_id
        self._transport = environment.transport
        self._node = node

    def _is_reachable(self, node_id: str) -> bool:
        return node_id == self._node_id or self._transport.is_connected(node_id)

    def leader(self) -> tuple[int, str] | None:
        """Return the term and the id of the leader, if it is known and can be reached."""
        leader_id = self._node.known_leader_id
        return None if leader_id is None or not self._is_reachable(leader_id) else (self._node.current_term, leader_id)

    def may_find_leader(self) -> bool:
        """Return whether there is a leader, or a majority that could elect one. If not, clients should use another node."""
        voters = self._node.configuration.voters
        return self.leader() is not None or 2 * sum(map(self._is_reachable, voters)) > len(voters)


class Retries:
    """Repeats requests of this node's clients as soon as a leader can be reached.

    A leader may also refuse a request for a moment, for example during a leadership transfer. So a request is repeated after each
    election timeout, too.
    """

    def __init__(self, environment: Environment, conditions: Conditions, contact: Contact, answers: Answers) -> None:
        self._answers = answers
        self._clock = environment.clock
        self._conditions = conditions
        self._contact = contact
        self._round_seconds = environment.timing.election_timeout_seconds
        self._timeouts = cast(IReactorTime, answers)
        #: All requests share one condition, because conditions are checked in every turn.
        self._waiting: list[Deferred[None]] = []

    def again(
        self, failure: Failure, deadline: float, late: type[HraftError], attempt: Callable[..., Deferred[_T]], *arguments: Any
    ) -> Deferred[_T]:
        """Repeat a failed request until the deadline, or pass on its error if a repetition is not safe or would not help.

        An attempt that is still in progress at the deadline fails with `late`.
        """
        if not failure.check(*_NOT_EXECUTED) or failure.check(*_FINAL) or len(self._waiting) >= WAITING_REQUESTS_COUNT:
            return fail(failure)  # Raising it would put this frame, and the command, into a reference cycle.
        assert isinstance(failure.value, HraftError)
        return Deferred.fromCoroutine(self._repeat(failure.value, deadline, late, lambda: attempt(*arguments)))

    async def _repeat(
        self, error: HraftError, deadline: float, late: type[HraftError], attempt: Callable[[], Deferred[_T]]
    ) -> _T:
        if self._contact.leader() is None:
            await self._next_leader(deadline)
        while True:
            seconds_left = deadline - self._clock.seconds()
            if seconds_left <= 0 or self._conditions.is_stopped() or not self._contact.may_find_leader():
                raise error
            try:
                return await limited(attempt(), seconds_left, self._timeouts, late)
            except _FINAL:
                raise
            except _NOT_EXECUTED as repeated:
                error = repeated.with_traceback(None)
            await self._next_leader(deadline)

    def _next_leader(self, deadline: float) -> Deferred[None]:
        """Fire when another leader can be reached, but after an election timeout or at the deadline at the latest."""
        waiting: Deferred[None] = Deferred()
        self._waiting.append(waiting)
        if len(self._waiting) == 1:
            contact, seen = self._contact, self._contact.leader()
            self._conditions.until(lambda: contact.leader() not in (None, seen), self._round_seconds).addCallback(self._wake)
        return waiting.addTimeout(max(0.0, deadline - self._clock.seconds()), self._timeouts, lambda _, seconds: None)

    def _wake(self, _: bool) -> None:
        waiting, self._waiting = self._waiting, []
        self._answers.each(_go_on, waiting)


def _go_on(request: Deferred[None]) -> None:
    if not request.called:  # Its client may have cancelled it.
        request.callback(None)


def limited(attempt: Deferred[_T], seconds: float, clock: IReactorTime, late: type[HraftError]) -> Deferred[_T]:
    """Let an attempt fail with `late` if it takes longer. The request may still be executed then."""

    def timed_out(_: object, seconds: float) -> NoReturn:
        raise late(f"no result within {seconds:.3g} s")

    return attempt.addTimeout(seconds, clock, timed_out)


class _LostCommand(msgspec.Struct, frozen=True):
    command: bytes
    #: The term of the leader that was asked to propose it. Its entry can only come after `after_index`.
    term: int
    after_index: int
    deadline: float
    error: OutcomeUnknown
    result: Deferred[NoReturn]


def _fail(failed: tuple[Deferred[NoReturn], HraftError]) -> None:
    result, error = failed
    if not result.called:
        result.errback(error)


class LostCommands:
    """Commands whose leader was lost before it responded.

    Once an entry of a later term is applied, no further entry of that leader's term can be committed (Section 3.6). If the
    command is not in the log by then, it was not executed and never will be.
    """

    def __init__(
        self,
        environment: Environment,
        node: RaftNode,
        applier: Applier,
        conditions: Conditions,
        contact: Contact,
        answers: Answers,
    ) -> None:
        self._answers = answers
        self._clock = environment.clock
        self._node = node
        self._applier = applier
        self._conditions = conditions
        self._contact = contact
        self._round_seconds = environment.timing.election_timeout_seconds
        self._lost: list[_LostCommand] = []
        self._is_waiting = False

    def find(
        self, failure: Failure, command: bytes, term: int, after_index: int, deadline: float, was_leader: bool
    ) -> Deferred[NoReturn]:
        """Wait until the log shows what became of a command with an unknown outcome, at most until the deadline.

        A node that has led itself waits for two election timeouts only. It may have stepped down because it is cut off, and then
        its client should use another node.

        Fails with ProposalDropped if it was not executed, and otherwise as before: the log cannot show whether it contains this
        command or an equal one of another client.
        """
        if (
            not failure.check(OutcomeUnknown)
            # A leader of an earlier release might execute the command later, when it leads again.
            or not (was_leader or self._node.configuration.feature_level >= _TERM_CHECK_LEVEL)
            or self._clock.seconds() >= deadline
            or self._conditions.is_stopped()
            or len(self._lost) >= WAITING_REQUESTS_COUNT
        ):
            return fail(failure)
        assert isinstance(failure.value, OutcomeUnknown)
        if was_leader:
            deadline = min(deadline, self._clock.seconds() + 2 * self._round_seconds)
        lost = _LostCommand(command, term, after_index, deadline, failure.value, Deferred())
        self._lost.append(lost)
        self._wait()
        return lost.result

    def _wait(self) -> None:
        if self._lost and not self._is_waiting:
            self._is_waiting = True
            applier, first_term = self._applier, min(lost.term for lost in self._lost)
            self._conditions.until(lambda: applier.applied_id.term > first_term, self._round_seconds).addCallback(self._look)

    def _look(self, _: bool) -> None:
        """Answer all commands whose outcome can be known now, and those that should not wait any longer."""
        applied_id, now = self._applier.applied_id, self._clock.seconds()
        is_over = self._conditions.is_stopped() or not self._contact.may_find_leader()
        lost, self._lost = [each for each in self._lost if not each.result.called], []
        decided = [each for each in lost if each.term < applied_id.term]
        replicated = self._commands_after(min((each.after_index for each in decided), default=applied_id.index))
        failed: list[tuple[Deferred[NoReturn], HraftError]] = []
        for each in lost:
            if each.term < applied_id.term and replicated is not None and each.command not in replicated:
                failed.append((each.result, ProposalDropped("the leader was lost before it had replicated the command")))
            elif each.term < applied_id.term or is_over or now >= each.deadline:
                failed.append((each.result, each.error))
            else:
                self._lost.append(each)
        self._answers.each(_fail, failed)
        self._is_waiting = False
        self._wait()

    def _commands_after(self, index: int) -> set[bytes] | None:
        """Return the applied commands after an entry, or None if the log does not contain all of them any more."""
        log = self._node.state.log
        if index < log.base.index:
            return None
        return {entry.command for entry in log.between(index + 1, self._applier.applied_id.index)}
