"""Linearizable reads (Section 6.4): pending reads, the leader's lease, and an estimate of how stale this node's state is.

The heartbeat rounds with which a leader confirms that it still leads are in `hraft.raft.read_index`.
"""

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
from hraft.node.answers import ResponseScheduler
from hraft.node.interface import Timing
from hraft.node.state_machine import Applier
from hraft.peers.interface import ReadIndex
from hraft.raft.node import RaftNode
from hraft.raft.types import WAITING_READS_COUNT, AppendEntries, ReadReady, Role


class _Read(msgspec.Struct, frozen=True):
    """A pending linearizable read.

    If `is_local` is true, the read waits until this node has applied its read index. It is false when the leader confirms a read
    for a follower, because the follower then waits for the index itself.
    """

    deferred: Deferred[int]
    deadline: float
    is_local: bool


class PendingReads:
    """Linearizable reads in progress.

    A read waits in up to two stages. First, a majority confirms the leader, whose commit index becomes the read index. Then this
    node must apply its log up to the read index. `at` skips the first stage, and a read that the leader confirms for a follower
    skips the second.
    """

    def __init__(
        self,
        answers: ResponseScheduler,
        timeout_seconds: float = limits.READ_TIMEOUT_SECONDS,
        count_limit: int = WAITING_READS_COUNT,
    ) -> None:
        self._answers = answers
        self._timeout_seconds = timeout_seconds
        self._count_limit = count_limit
        self._ids = count(1)
        #: The reads by id. All reads have the same timeout, so the insertion order is also the order of their deadlines.
        self._pending: dict[int, _Read] = {}
        #: Confirmed reads whose index is not yet applied: a heap of (read index, read id).
        self._unapplied: list[tuple[int, int]] = []
        #: On a follower, the ids of the reads that arrived in this event loop iteration. A single request to the leader will
        #: confirm them all.
        self.gathered: list[int] = []
        self._applied_index = 0

    def __len__(self) -> int:
        return len(self._pending)

    def next_id(self) -> int:
        """Return a read id that was never used before, not even for a retry. Raises ReadFailed if too many reads are pending."""
        if len(self._pending) >= self._count_limit:
            raise ReadFailed(f"{self._count_limit} reads are already pending; try again later")
        return next(self._ids)

    def wait(self, read_id: int, now: float, is_local: bool = True) -> Deferred[int]:
        """Return a Deferred that fires with the read index once the read is confirmed.

        If `is_local` is true, the Deferred also waits until this node has applied that index.
        """

        def cancelled(_: Deferred[int]) -> None:
            self._pending.pop(read_id, None)

        waiting: Deferred[int] = Deferred(cancelled)
        self._pending[read_id] = _Read(waiting, now + self._timeout_seconds, is_local)
        return waiting

    def at(self, index: int, now: float) -> Deferred[int]:
        """Return a Deferred that fires once `index` is applied, for a read that needs no confirmation of the leader.

        Raises ReadFailed if too many reads are pending.
        """
        if index <= self._applied_index:
            return succeed(index)
        read_id = self.next_id()
        reading = self.wait(read_id, now)
        self.confirm(read_id, index)
        return reading

    def gather(self, now: float) -> Deferred[int]:
        """On a follower, add a read to the batch that is sent to the leader at the end of this event loop iteration.

        The read cannot share a request that was already sent, because the leader may have chosen that request's read index before
        this read began. The returned Deferred fires once the read is confirmed and its read index is applied.
        """
        read_id = self.next_id()
        self.gathered.append(read_id)
        return self.wait(read_id, now)

    def confirmed(self, reads: tuple[ReadReady, ...]) -> None:
        """Process the reads that the Raft core has confirmed or rejected."""
        self._answers.each(self._ready, reads)

    def _ready(self, ready: ReadReady) -> None:
        if ready.read_index is None:
            self.fail([ready.read_id], "the leader or its term changed before the read was confirmed; repeat it")
        else:
            self.confirm(ready.read_id, ready.read_index)

    def confirm(self, read_id: int, read_index: int) -> None:
        """Record the read index of a confirmed read, and answer the read now or once this node has applied that index."""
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
        """Fail the given reads with ReadFailed, skipping any that have already completed."""

        def fail(read: _Read) -> None:
            if not read.deferred.called:
                read.deferred.errback(ReadFailed(reason))

        if failed := [read for read_id in read_ids if (read := self._pending.pop(read_id, None)) is not None]:
            self._answers.each(fail, failed)

    def applied(self, index: int) -> None:
        """Record that the log is applied up to `index`, and answer the reads whose read index has now been reached."""
        self._applied_index = index
        if self._unapplied and self._unapplied[0][0] <= index:
            self._answers.each(lambda read: self._answer(read[1], read[0]), self._take_applied())

    def hold(self) -> None:
        """Answer none of this node's own reads until the next call of `applied`."""
        self._applied_index = -1

    def _take_applied(self) -> Iterator[tuple[int, int]]:
        while self._unapplied and self._unapplied[0][0] <= self._applied_index:
            yield heappop(self._unapplied)

    def expire(self, now: float) -> None:
        """Fail the reads whose deadline has passed."""
        # Expire nothing while `ResponseScheduler` has a backlog. Overdue reads may already be confirmed, and only be queued for
        # their answer.
        if self._answers.work.jobs_count:
            return
        expired = []
        for read_id, read in self._pending.items():
            if read.deadline > now:
                break
            expired.append(read_id)
        self.fail(expired, f"not confirmed within {self._timeout_seconds:g} s: the cluster has no quorum, or this node is behind")
        if len(self._unapplied) > len(self._pending):  # The heap contains reads that expired or were cancelled, so remove them.
            self._unapplied = [waiting for waiting in self._unapplied if waiting[1] in self._pending]
            heapify(self._unapplied)

    def fail_all(self, reason: str) -> None:
        self._unapplied.clear()
        self.gathered.clear()
        self.fail(list(self._pending), reason)


#: After a heartbeat, a voter helps to elect no other leader for a certain time. The leader's lease lasts this fraction of that
#: time. The rest is a margin for clock drift: a voter's clock may run up to 25% faster than the leader's.
LEASE_SHARE = 0.8


def lease_seconds(timing: Timing) -> float:
    """Return how long the leader's lease lasts, counted from when the heartbeat that renewed it was sent.

    Two ticks are subtracted from the election timeout, because a voter counts the timeout in ticks, and two ticks may pass in
    almost no time. A tick that is late by almost its whole interval can fire right after the voter has read the heartbeat. The
    next tick, which is on time, then follows immediately.
    """
    return (timing.election_timeout_ticks - 2) * timing.tick_seconds * LEASE_SHARE


class LeaderLease:
    """The period during which this leader may serve reads without contacting the other nodes (Section 6.4.1).

    Once a majority has acknowledged a round of heartbeats, no other leader was elected before that round was sent. None will be
    for an election timeout after it was sent, apart from the exceptions in `RaftNode.may_hold_lease`, such as a leadership
    transfer. The lease therefore starts at a time that is taken just before the round is sent.

    The lease is measured with the clock and not in ticks, because the clock keeps running while the process is paused.
    """

    def __init__(self, clock: IReactorTime, node: RaftNode, timing: Timing) -> None:
        self._clock = clock
        self._node = node
        self._lease_seconds = lease_seconds(timing)
        self._term = 0
        #: The number of the last heartbeat round that was sent in this term.
        self.last_round = 0
        #: The heartbeat rounds that no majority has acknowledged yet. Rounds that were sent together share one item: (number of
        #: the first round, a time just before they were sent).
        self._rounds: deque[tuple[int, float]] = deque()
        self._confirmed_at: float | None = None

    def reset(self) -> None:
        """Discard the lease and all recorded heartbeat rounds. Called when this node's role or term has changed."""
        self._term, self.last_round, self._confirmed_at = self._node.current_term, 0, None
        self._rounds.clear()

    def rounds_sent(self, last_round: int, turn_began_at: float) -> None:
        """Record that the new heartbeat rounds up to `last_round` were sent, all of them after the time `turn_began_at`."""
        self._rounds.append((self.last_round + 1, turn_began_at))
        self.last_round = last_round

    def is_valid(self) -> bool:
        """Return whether the lease holds: no other node can be the leader now, so a read needs no confirmation by a majority.

        The result refers to the moment of the call. If it is true, a read that began before the call is linearizable, however
        late the read is answered.
        """
        if not self._node.may_hold_lease:
            return False
        confirmed_at = self.confirmed_at()
        return confirmed_at is not None and self._clock.seconds() < confirmed_at + self._lease_seconds

    def confirmed_at(self) -> float | None:
        """Return the send time of the last heartbeat round that a majority has acknowledged.

        Return None if there is no such round, or if this node is not the leader.
        """
        if self._node.role is not Role.LEADER or self._node.current_term != self._term:
            return None
        confirmed_round = self._node.confirmed_round if self._rounds else 0
        while self._rounds and self._rounds[0][0] <= confirmed_round:
            self._confirmed_at = self._rounds.popleft()[1]
        return self._confirmed_at


class Staleness:
    """Estimates how stale this node's state is: the time since it certainly contained every acknowledged write.

    A leader uses the send time of its last heartbeat round that a majority has acknowledged.

    A follower uses the commit index in the leader's messages: once it has applied that index, it was up to date when the message
    was sent. But the follower only sees the arrival time, and a message may have been delayed for long. So once per election
    timeout, the follower also requests a read index. The leader chooses that index after the request was sent, so applying it
    proves that the follower is up to date as of the request. The arrival times of messages are trusted only up to one election
    timeout after the last such proof.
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
        #: On a follower, a commit index from the leader that is not applied here yet: (index, leader's term, arrival time).
        self._leader_commit: tuple[int, int, float] | None = None
        #: On a follower, a read index from the leader that is not applied here yet: (index, time of the request).
        self._read_index: tuple[int, float] | None = None
        self._next_request_at = 0.0
        #: The latest time as of which this node's state is proven to be up to date, or None if there is no proof yet.
        self._proven_at: float | None = None
        #: The latest time as of which the state is up to date, assuming that the leader's messages arrived without delay.
        self._received_at = -inf
        self._timeout_seconds = timing.election_timeout_seconds
        self._pause_seconds = timing.heartbeat_interval_ticks * timing.tick_seconds
        self._last_seen_at = self._trusted_from = clock.seconds()

    def received(self, sender: str, message: AppendEntries) -> None:
        """On a follower, record the leader's commit index from an AppendEntries message that the Raft core has processed."""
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
        # Keep an earlier read index until it is applied. If each new index replaced it, a node that is always slightly behind
        # would never reach the stored index.
        if self._read_index is None:
            self._read_index = response.read_index, requested_at

    def _not_confirmed(self, _: object) -> None:
        """Bring the next read index request forward after a failure, so that it is sent when the next heartbeat arrives."""
        self._next_request_at = min(self._next_request_at, self._clock.seconds() + self._pause_seconds / 2)

    def tick(self) -> None:
        self._detect_pause(self._clock.seconds())
        self._refresh()

    def age_seconds(self) -> float | None:
        """Return how long ago this node's state was up to date, or None if it has not been up to date since startup.

        On a follower, the real age may be higher by up to an election timeout.
        """
        self._refresh()
        if self._proven_at is None:
            return None
        fresh_at = max(self._proven_at, min(self._received_at, self._proven_at + self._timeout_seconds))
        return max(0.0, self._clock.seconds() - fresh_at)

    def _detect_pause(self, now: float) -> None:
        """Detect that this process was paused, and if so, ignore the commit index in the leader's messages for a while.

        Messages that are read right after a pause may be old, because they have waited in the socket buffer.
        """
        if now - self._last_seen_at > self._pause_seconds:
            self._trusted_from = now + self._pause_seconds
        self._last_seen_at = now

    def _refresh(self) -> None:
        """Advance `_proven_at` and `_received_at` according to the entries that have been applied.

        Do nothing until an entry of the current term is applied, because a new leader's commit index may be too low before that.
        """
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
