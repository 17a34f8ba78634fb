"""Tracks proposed writes whose clients wait for their log entry to be applied. Each write gets exactly one result.

The proposals are kept in a single queue, which is sorted both by log index and by deadline. The two orders agree because a
leader's proposals have increasing indexes, and because a leader that steps down fails all proposals whose entries could still be
overwritten.
"""

from collections import deque
from typing import Any

import msgspec
from twisted.internet.defer import Deferred

from hraft import limits
from hraft.errors import OutcomeUnknown, ProposalDropped
from hraft.node.answers import ResponseScheduler
from hraft.raft.types import EntryId


class Applied(msgspec.Struct, frozen=True, gc=False):
    """The result of an applied command, and the index of its log entry.

    `forwarded_to` is the name of the leader if the command was forwarded to another node, and otherwise None.
    """

    index: int
    result: Any
    forwarded_to: str | None = None


class _Proposal(msgspec.Struct, frozen=True):
    entry_id: EntryId
    deadline: float
    #: Fires with the result. If the client cancels the write, `deferred.called` is true, but the entry may still be committed.
    deferred: Deferred[Applied]


class Proposals:
    """The pending proposals of this node."""

    def __init__(self, answers: ResponseScheduler, timeout_seconds: float = limits.PROPOSE_TIMEOUT_SECONDS) -> None:
        self._answers = answers
        self._timeout_seconds = timeout_seconds
        self.pending: deque[_Proposal] = deque()
        #: How many proposals were applied, were dropped (certainly not executed), or ended with an unknown outcome.
        self.applied_count = self.dropped_count = self.unknown_count = 0

    def wait(self, entry_id: EntryId, now: float) -> Deferred[Applied]:
        """Return a Deferred that fires when a newly proposed entry is applied. Cancelling it does not withdraw the entry."""
        assert not self.pending or self.pending[-1].entry_id.index < entry_id.index, (self.pending[-1].entry_id, entry_id)
        deferred: Deferred[Applied] = Deferred()
        self.pending.append(_Proposal(entry_id, now + self._timeout_seconds, deferred))
        return deferred

    def applied(self, entry_id: EntryId, result: Any) -> None:
        """Deliver `result` to the proposal that waits for the applied entry.

        A proposal with the same index but another term was overwritten by a later leader, and fails with ProposalDropped.
        """
        pending = self.pending
        while pending and pending[0].entry_id.index <= entry_id.index:
            proposal = pending.popleft()
            if proposal.entry_id == entry_id:
                self.applied_count += 1
                if not proposal.deferred.called:
                    proposal.deferred.callback(Applied(entry_id.index, result))
            elif proposal.entry_id.index == entry_id.index:
                self.dropped_count += 1
                _fail(
                    proposal,
                    ProposalDropped(
                        f"entry {entry_id.index} of term {proposal.entry_id.term} was replaced by one of term {entry_id.term}; "
                        "it is safe to propose it again"
                    ),
                )
            else:
                self.unknown_count += 1
                _fail(proposal, OutcomeUnknown(f"entry {proposal.entry_id.index} arrived as part of a snapshot"))

    def expire(self, now: float) -> None:
        """Fail the proposals whose deadline has passed."""
        pending, expired = self.pending, []
        while pending and (pending[0].deadline <= now or pending[0].deferred.called):
            proposal = pending.popleft()
            if not proposal.deferred.called:
                expired.append(proposal)
        if expired:
            reason = f"not applied within {self._timeout_seconds:g} s; it may or may not be committed later"
            self._fail_all(expired, OutcomeUnknown, reason)

    def fail_after(self, index: int, reason: str) -> None:
        """Fail the proposals for entries after `index` with OutcomeUnknown: this node cannot determine whether they commit."""
        overtaken = []
        while self.pending and self.pending[-1].entry_id.index > index:
            overtaken.append(self.pending.pop())
        self._fail_all(overtaken[::-1], OutcomeUnknown, reason)

    def fail_until(self, index: int, reason: str) -> None:
        """Fail the proposals for entries up to `index` with OutcomeUnknown, because a snapshot replaces those entries."""
        replaced = []
        while self.pending and self.pending[0].entry_id.index <= index:
            replaced.append(self.pending.popleft())
        self._fail_all(replaced, OutcomeUnknown, reason)

    def _fail_all(self, proposals: list[_Proposal], error: type[OutcomeUnknown], reason: str) -> None:
        if proposals:
            self.unknown_count += len(proposals)
            self._answers.each(lambda proposal: _fail(proposal, error(reason)), proposals)


def _fail(proposal: _Proposal, error: ProposalDropped | OutcomeUnknown) -> None:
    if not proposal.deferred.called:
        proposal.deferred.errback(error)
