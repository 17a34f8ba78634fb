"""Linearizable reads (Section 6.4): pending reads, the leader's lease, and how old the state of this node may be.

`hraft.raft.read_index` has the heartbeat rounds that confirm the leader.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from heapq import heapify, heappop, heappush
from itertools import count
from math import inf

import msgspec
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime

from hraft import limits
from hraft.errors import ReadFailed
from hraft.node.answers import Answers
from hraft.node.interface import Timing
from hraft.node.state_machine import Applier
from hraft.peers.interface import ReadIndex
from hraft.raft.node import RaftNode
from hraft.raft.types import WAITING_READS_COUNT, AppendEntries, ReadReady, Role


class _Read(msgspec.Struct, frozen=True):
    """A pending read. `is_local`: its index must be applied on this node. A read of a follower is applied there."""

    deferred: Deferred[int]
    deadline: float
    is_local: bool


class PendingReads:
    """Reads that wait until the leader is confirmed, and then until their read index is applied on this node."""

    def __init__(
        self,
        answers: Answers,
        timeout_seconds: float = limits.READ_TIMEOUT_SECONDS,
        count_limit: int = WAITING_READS_COUNT,
    ) -> None:
        self._answers = answers
        self._timeout_seconds = timeout_seconds
        self._count_limit = count_limit
        self._ids = count(1)
        #: By id. All have the same timeout, so they are in the order of their deadlines.
        self._pending: dict[int, _Read] = {}
        #: Confirmed reads whose index is not yet applied: a heap of (read index, read id).
        self._unapplied: list[tuple[int, int]] = []
        #: (follower) Reads that arrived in the present turn. One request to the leader will confirm them all.
        self.gathered: list[int] = []
        self._applied_index = 0

    def __len__(self) -> int:
        return len(self._pending)

    def next_id(self) -> int:
        """Return a new, unique id (R4). Raises ReadFailed if too many reads are pending."""
        if len(self._pending) >= self._count_limit:
            raise ReadFailed(f"{self._count_limit} reads are already pending; try again later")
        return next(self._ids)

    def wait(self, read_id: int, now: float, is_local: bool = True) -> Deferred[int]:
        """Wait for `read_id` to be confirmed, and if `is_local`, for its index to be applied."""

        def cancelled(_: Deferred[int]) -> None:
            self._pending.pop(read_id, None)

        waiting: Deferred[int] = Deferred(cancelled)
        self._pending[read_id] = _Read(waiting, now + self._timeout_seconds, is_local)
        return waiting

    def at(self, index: int, now: float) -> Deferred[int]:
        """Wait only until `index` is applied, for a read that needs no confirmation. Raises ReadFailed."""
        if index <= self._applied_index:
            return succeed(index)
        read_id = self.next_id()
        reading = self.wait(read_id, now)
        self.confirm(read_id, index)
        return reading

    def gather(self, now: float) -> Deferred[int]:
        """(follower) Wait for the request that is sent to the leader at the end of this turn.

        A request that was already sent cannot confirm this read: the response may be older than the read.
        """
        read_id = self.next_id()
        self.gathered.append(read_id)
        return self.wait(read_id, now)

    def confirmed(self, reads: tuple[ReadReady, ...]) -> None:
        """Handle the results of the Raft core."""
        self._answers.each(self._ready, reads)

    def _ready(self, ready: ReadReady) -> None:
        if ready.read_index is None:
            self.fail([ready.read_id], "the leader or its term changed before the read was confirmed; repeat it")
        else:
            self.confirm(ready.read_id, ready.read_index)

    def confirm(self, read_id: int, read_index: int) -> None:
        """Answer a read whose leader was confirmed, now or once its index is applied on this node."""
        read = self._pending.get(read_id)
        if read is None:
            return
        if not read.is_local or read_index <= self._applied_index:
            self._answer(read_id, read_index)
        else:
            heappush(self._unapplied, (read_index, read_id))

    def _answer(self, read_id: int, read_index: int) -> None:
        read = self._pending.pop(read_id, None)
        if read is not None:
            read.deferred.callback(read_index)

    def fail(self, read_ids: Iterable[int], reason: str) -> None:
        """Fail those of these reads that are still pending."""

        def fail(read: _Read) -> None:
            if not read.deferred.called:
                read.deferred.errback(ReadFailed(reason))

        if failed := [read for read_id in read_ids if (read := self._pending.pop(read_id, None)) is not None]:
            self._answers.each(fail, failed)

    def applied(self, index: int) -> None:
        """Answer the reads that waited until `index` was applied (R7)."""
        self._applied_index = index
        if self._unapplied and self._unapplied[0][0] <= index:
            self._answers.each(lambda read: self._answer(read[1], read[0]), self._take_applied())

    def _take_applied(self) -> Iterator[tuple[int, int]]:
        while self._unapplied and self._unapplied[0][0] <= self._applied_index:
            yield heappop(self._unapplied)

    def expire(self, now: float) -> None:
        """Fail the reads whose deadline has passed."""
        if self._answers.work.jobs_count:  # They may be confirmed already, and only wait for their turn.
            return
        expired = []
        for read_id, read in self._pending.items():
            if read.deadline > now:
                break
            expired.append(read_id)
        self.fail(expired, f"not confirmed within {self._timeout_seconds:g} s: the cluster has no quorum, or this node is behind")
        if len(self._unapplied) > len(self._pending):  # Some have expired or were cancelled.
            self._unapplied = [waiting for waiting in self._unapplied if waiting[1] in self._pending]
            heapify(self._unapplied)

    def fail_all(self, reason: str) -> None:
        self._unapplied.clear()
        self.gathered.clear()
        self.fail(list(self._pending), reason)


#: The share of the time for which a voter elects no other leader that is used as the lease. The rest is the margin for clocks
#: that run at different rates: a voter's clock may run faster than the leader's by a quarter.
LEASE_SHARE = 0.8


def lease_seconds(timing: Timing) -> float:
    """Return how long a lease lasts after the heartbeat that renewed it was sent.

    A voter counts an election timeout in ticks, and two of them may take no time: a tick that is late by almost its whole
    interval can fire right after the heartbeat was read, and the next one, which is on time, right after that.
    """
    return (timing.election_timeout_ticks - 2) * timing.tick_seconds * LEASE_SHARE


class LeaderLease:
    """The time for which this leader may serve reads without asking the others (Section 6.4.1).

    When a majority has answered a round of heartbeats, no other leader was elected before that round was sent, nor will be for
    an election timeout after. The time is taken before the messages are sent, from a clock that continues while the process is
    stopped. Ticks do not.
    """

    def __init__(self, clock: IReactorTime, node: RaftNode, timing: Timing) -> None:
        self._clock = clock
        self._node = node
        self._lease_seconds = lease_seconds(timing)
        self._term = 0
        #: The last round of this term that was sent.
        self.last_round = 0
        #: Unconfirmed rounds, each as the first round of a turn and when that turn began.
        self._rounds: deque[tuple[int, float]] = deque()
        self._confirmed_at: float | None = None

    def reset(self) -> None:
        """Start again, because the role or the term has changed."""
        self._term, self.last_round, self._confirmed_at = self._node.current_term, 0, None
        self._rounds.clear()

    def rounds_sent(self, last_round: int, turn_began_at: float) -> None:
        """Record the rounds that were sent in the turn that began at that time."""
        self._rounds.append((self.last_round + 1, turn_began_at))
        self.last_round = last_round

    def is_valid(self) -> bool:
        """Return whether no other node can lead at this moment, so that this node's state can be read without asking others.

        The result refers to the moment of the call. A read that began earlier is linearizable, however late it is answered.
        """
        if not self._node.may_hold_lease:
            return False
        confirmed_at = self.confirmed_at()
        return confirmed_at is not None and self._clock.seconds() < confirmed_at + self._lease_seconds

    def confirmed_at(self) -> float | None:
        """Return when the last confirmed round was sent; None if there is none, or if this node does not lead."""
        if self._node.role is not Role.LEADER or self._node.current_term != self._term:
            return None
        confirmed_round = self._node.confirmed_round if self._rounds else 0
        while self._rounds and self._rounds[0][0] <= confirmed_round:
            self._confirmed_at = self._rounds.popleft()[1]
        return self._confirmed_at


class Staleness:
    """How old the state of this node may be: since when it certainly contains everything that was acknowledged.

    A leader derives it from its confirmed heartbeats, and a follower from the commit index in its leader's messages. But a
    message may be much older than its arrival. So a follower also requests a read index once in each election timeout, which is
    younger than the request. Messages only count for an election timeout after the last such proof.
    """

    def __init__(
        self,
        clock: IReactorTime,
        node: RaftNode,
        timing: Timing,
        lease: LeaderLease,
        applier: Applier,
        request_read_index: Callable[[], Deferred[ReadIndex]],
    ) -> None:
        self._clock = clock
        self._node = node
        self._lease = lease
        self._applier = applier
        self._request_read_index = request_read_index
        #: (follower) A commit index that the leader of a term has sent, and when it was received, until it is applied here.
        self._leader_commit: tuple[int, int, float] | None = None
        #: (follower) A read index and when it was requested, until it is applied here.
        self._read_index: tuple[int, float] | None = None
        self._next_request_at = 0.0
        #: When the state was up to date: certainly, and if messages took no time.
        self._proven_at: float | None = None
        self._received_at = -inf
        self._timeout_seconds = timing.election_timeout_seconds
        self._pause_seconds = timing.heartbeat_interval_ticks * timing.tick_seconds
        self._last_seen_at = self._trusted_from = clock.seconds()

    def received(self, sender: str, message: AppendEntries) -> None:
        """(follower) Record the commit index of a message that the Raft core has handled."""
        node = self._node
        if message.term != node.current_term or sender != node.leader_id:
            return
        now = self._clock.seconds()
        self._detect_pause(now)
        self._refresh()
        is_known = self._leader_commit is not None and self._leader_commit[1] == message.term
        if now >= self._trusted_from and not is_known:
            self._leader_commit = message.leader_commit, message.term, now
        if now >= self._next_request_at:
            self._next_request_at = now + self._timeout_seconds
            self._request_read_index().addCallbacks(self._confirmed, self._not_confirmed, (now,))

    def _confirmed(self, response: ReadIndex, requested_at: float) -> None:
        self._refresh()
        if self._read_index is None:  # A node that is always a little behind would never reach the latest one.
            self._read_index = response.read_index, requested_at

    def _not_confirmed(self, _: object) -> None:
        """Repeat the request after the next heartbeat."""
        self._next_request_at = min(self._next_request_at, self._clock.seconds() + self._pause_seconds / 2)

    def tick(self) -> None:
        self._detect_pause(self._clock.seconds())
        self._refresh()

    def age_seconds(self) -> float | None:
        """Return how long ago this node's state was up to date; None if it never was since the start.

        On a follower, the real age may be higher by up to an election timeout.
        """
        self._refresh()
        if self._proven_at is None:
            return None
        fresh_at = max(self._proven_at, min(self._received_at, self._proven_at + self._timeout_seconds))
        return max(0.0, self._clock.seconds() - fresh_at)

    def _detect_pause(self, now: float) -> None:
        """After a pause of this process, distrust messages for a while: they may have waited in the socket's buffer."""
        if now - self._last_seen_at > self._pause_seconds:
            self._trusted_from = now + self._pause_seconds
        self._last_seen_at = now

    def _refresh(self) -> None:
        """Update the times, once an entry of the present term is applied. The commit index of a new leader may be too low."""
        applied = self._applier.applied_id
        if applied.term != self._node.current_term:
            return
        proven_at = self._lease.confirmed_at()
        if proven_at is None and self._read_index is not None and self._read_index[0] <= applied.index:
            proven_at, self._read_index = self._read_index[1], None
        if proven_at is not None and (self._proven_at is None or proven_at > self._proven_at):
            self._proven_at = proven_at
        if self._leader_commit is not None:
            commit_index, term, received_at = self._leader_commit
            if term == applied.term and commit_index <= applied.index:
                self._received_at, self._leader_commit = received_at, None
