"""Pending writes: clients that wait until their entry is applied. Each gets exactly one result.

One queue in the order of indexes, which is the order of deadlines too: a leader's proposals have increasing indexes, and all that
could be replaced are failed when it stops leading.
"""

from __future__ import annotations

from collections import deque
from typing import Any

import msgspec
from twisted.internet.defer import Deferred

from hraft import limits
from hraft.errors import OutcomeUnknown, ProposalDropped
from hraft.node.answers import Answers
from hraft.raft.types import EntryId


class Applied(msgspec.Struct, frozen=True, gc=False):
    """The result of a command, and the index of its entry. `forwarded_to` is the leader, if that was another node."""

    index: int
    result: Any
    forwarded_to: str | None = None


class _Proposal(msgspec.Struct, frozen=True):
    entry_id: EntryId
    deadline: float
    #: Already called if the client has cancelled it. Its entry may still be committed (C7).
    deferred: Deferred[Applied]


class Proposals:
    """The pending proposals of this node."""

    def __init__(self, answers: Answers, timeout_seconds: float = limits.PROPOSE_TIMEOUT_SECONDS) -> None:
        self._answers = answers
        self._timeout_seconds = timeout_seconds
        self.pending: deque[_Proposal] = deque()
        #: The number of proposals by their result.
        self.applied_count = self.dropped_count = self.unknown_count = 0

    def wait(self, entry_id: EntryId, now: float) -> Deferred[Applied]:
        """Wait for an entry that was just proposed. Cancelling the Deferred does not withdraw the entry."""
        assert not self.pending or self.pending[-1].entry_id.index < entry_id.index, (self.pending[-1].entry_id, entry_id)
        deferred: Deferred[Applied] = Deferred()
        self.pending.append(_Proposal(entry_id, now + self._timeout_seconds, deferred))
        return deferred

    def applied(self, entry_id: EntryId, result: Any) -> None:
        """Answer the proposal for an applied entry. A proposal for another entry at its index was dropped (C4)."""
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
        """Fail the proposals for entries after `index`, whose outcome this node cannot determine (C5)."""
        overtaken = []
        while self.pending and self.pending[-1].entry_id.index > index:
            overtaken.append(self.pending.pop())
        self._fail_all(overtaken[::-1], OutcomeUnknown, reason)

    def fail_until(self, index: int, reason: str) -> None:
        """Fail the proposals for entries up to `index`, which will not be applied one by one."""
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
