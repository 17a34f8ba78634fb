"""Linearizable reads that need no log entry (the ReadIndex algorithm of Section 6.4).

The leader records its commit index as the read index, and then confirms with a majority that it is still the leader. The read may
be served once the state machine has applied the read index.

The leader confirms its leadership with a round of heartbeats to the followers. Each round has a number that is unique within the
term, so a late response to an earlier round cannot confirm a later read. A round confirms only the reads that arrived before it
started. Later reads wait for the next round, so many reads share one round.

The periodic heartbeats are numbered as rounds, too. No reads are assigned to those rounds, but they show when a majority last
accepted this node as the leader, which lease reads depend on (Section 6.4.1).
"""

from collections import deque
from collections.abc import Collection

import msgspec

from hraft.raft import quorum
from hraft.raft.types import ReadReady


class _Round(msgspec.Struct, frozen=True):
    """A heartbeat round that was started for some reads."""

    number: int
    read_ids: list[int]
    read_index: int
    started_at_ticks: int


class ReadIndexRequests:
    """The linearizable reads that wait for a majority to confirm that this node is still the leader.

    The leader gets that confirmation from the responses to a numbered round of heartbeats. Reads that arrive during a round
    wait for the next round. Rounds overlap only if they take longer than a tick, as they do between regions.
    """

    def __init__(self) -> None:
        #: The number of the latest heartbeat round.
        self.round = 0
        #: The ids of the reads that wait for `start_confirming` to start a heartbeat round for them.
        self.waiting: list[int] = []
        #: The rounds for reads that have started, but have not been acknowledged by a majority yet. The oldest round is first.
        self.confirming: deque[_Round] = deque()
        #: The number of reads in `waiting` and in `confirming`.
        self.count = 0
        self._ticks = 0
        #: The last heartbeat round that each peer has acknowledged. The peers are in the order in which those responses arrived.
        self._acknowledged: dict[str, int] = {}
        #: Whether a heartbeat round for reads has started since the last tick.
        self.has_round_in_tick = False
        #: The peers that were sent no heartbeat in the last round for reads. Each tick clears this list.
        self.skipped_peers: list[str] = []

    @property
    def is_oldest_round_slow(self) -> bool:
        """Whether the oldest round in `confirming` has lasted for the whole time between two ticks."""
        return bool(self.confirming) and self._ticks - self.confirming[0].started_at_ticks >= 2

    def tick(self) -> None:
        self._ticks += 1
        self.has_round_in_tick = False
        self.skipped_peers = []

    def add(self, read_id: int) -> None:
        self.waiting.append(read_id)
        self.count += 1

    def begin_round(self) -> None:
        """Start a new heartbeat round. Each AppendEntries from now on carries its number."""
        self.round += 1

    def start_confirming(self, commit_index: int) -> None:
        """Start a heartbeat round for the waiting reads, with `commit_index` as their read index.

        Call this only after an entry of the leader's current term is committed. Until then, its commit index may be too low.
        """
        self.begin_round()
        self.confirming.append(_Round(self.round, self.waiting, commit_index, self._ticks))
        self.waiting = []

    def acknowledge(self, peer: str, read_round: int) -> None:
        """Record that `peer` has accepted this node as the leader, in a response to a message of round `read_round`."""
        if self._acknowledged.get(peer, 0) < read_round <= self.round:
            self._acknowledged.pop(peer, None)
            self._acknowledged[peer] = read_round

    def fastest_peers(self, voters: Collection[str], leader_id: str) -> list[str]:
        """Return the fewest voters that form a majority together with the leader, preferring the fastest.

        The fastest voters are those that have acknowledged the most recent heartbeat round. Within a round, the earlier response
        wins. Voters that have not acknowledged any round are omitted, so the result may be too short for a majority.
        """
        ranked = [peer for peer in self._acknowledged if peer in voters]
        ranked.sort(key=self._acknowledged.__getitem__, reverse=True)
        return ranked[: quorum.majority_count(len(voters)) - (leader_id in voters)]

    def take_confirmed(self, voters: Collection[str], leader_id: str) -> tuple[ReadReady, ...]:
        """Remove the rounds that a majority has acknowledged from `confirming`, and return their reads."""
        confirmed_round = self.confirmed_round(voters, leader_id)
        confirmed: list[ReadReady] = []
        while self.confirming and self.confirming[0].number <= confirmed_round:
            oldest = self.confirming.popleft()
            confirmed += [ReadReady(read_id, oldest.read_index) for read_id in oldest.read_ids]
        self.count -= len(confirmed)
        return tuple(confirmed)

    def confirmed_round(self, voters: Collection[str], leader_id: str) -> int:
        """Return the last heartbeat round that a majority of the voters has acknowledged.

        The leader counts as having acknowledged every round.
        """
        return quorum.committed_index(
            [self.round if voter == leader_id else self._acknowledged.get(voter, 0) for voter in voters]
        )

    def failed(self) -> tuple[ReadReady, ...]:
        """Return a failure result (no read index) for each pending read. This is called when the leader steps down."""
        started = [read_id for unconfirmed in self.confirming for read_id in unconfirmed.read_ids]
        return tuple(ReadReady(read_id, None) for read_id in (*started, *self.waiting))
