"""Linearizable reads without a log entry (Section 6.4): the leader's commit index, once a majority has confirmed the leader.

A round is one heartbeat to the followers, with a number that is unique within the term (R3). It confirms the reads that arrived
before it started (R2); later reads wait for the next round, so many reads share one. Periodic heartbeats are numbered as well.
They confirm no reads, but show when a majority last accepted this node as the leader (Section 6.4.1).
"""

from __future__ import annotations

from collections.abc import Collection

from hraft.raft import quorum
from hraft.raft.types import ReadReady


class ReadIndexRequests:
    """(leader) The pending reads. At most one round is confirming some of them; the others wait for the next round."""

    def __init__(self) -> None:
        self.round = 0
        #: Ids of the reads that wait for the next round.
        self.waiting: list[int] = []
        #: Ids of the reads that the current round confirms.
        self.confirming: list[int] = []
        self._confirming_round = 0
        self._read_index = 0
        #: The last round that each peer has answered, in the order of these responses.
        self._acknowledged: dict[str, int] = {}
        #: Whether a round for reads has begun since the last tick, and the peers that the last one has left out.
        self.has_round_in_tick = False
        self.unasked: list[str] = []

    @property
    def count(self) -> int:
        return len(self.waiting) + len(self.confirming)

    def add(self, read_id: int) -> None:
        self.waiting.append(read_id)

    def begin_round(self) -> None:
        """Number the next heartbeat."""
        self.round += 1

    def start_confirming(self, commit_index: int) -> None:
        """Begin a round for the waiting reads. Call this only once an entry of the leader's own term is committed (R1)."""
        self.begin_round()
        self._confirming_round = self.round
        self._read_index = commit_index
        self.confirming, self.waiting = self.waiting, []

    def acknowledge(self, peer: str, read_round: int) -> None:
        """Record that a peer has accepted this node as the leader after the round began."""
        if self._acknowledged.get(peer, 0) < read_round <= self.round:
            self._acknowledged.pop(peer, None)
            self._acknowledged[peer] = read_round

    def quickest_peers(self, voters: Collection[str], leader_id: str) -> list[str]:
        """Return just enough voters for a majority with the leader: those that were the first to answer the latest rounds."""
        ranked = [peer for peer in self._acknowledged if peer in voters]
        ranked.sort(key=self._acknowledged.__getitem__, reverse=True)
        return ranked[: quorum.majority_count(len(voters)) - (leader_id in voters)]

    def take_confirmed(self, voters: Collection[str], leader_id: str) -> tuple[ReadReady, ...]:
        """Return and remove the reads of the current round if a majority of the voters has confirmed it."""
        if self.confirmed_round(voters, leader_id) < self._confirming_round:
            return ()
        confirmed = tuple([ReadReady(read_id, self._read_index) for read_id in self.confirming])
        self.confirming = []
        return confirmed

    def confirmed_round(self, voters: Collection[str], leader_id: str) -> int:
        """Return the last round that a majority of the voters has answered. The leader itself counts at once."""
        return quorum.committed_index(
            [self.round if voter == leader_id else self._acknowledged.get(voter, 0) for voter in voters]
        )

    def failed(self) -> tuple[ReadReady, ...]:
        """Return all reads as unconfirmed, because this node no longer leads (R5, R13)."""
        return tuple(ReadReady(read_id, None) for read_id in (*self.confirming, *self.waiting))
