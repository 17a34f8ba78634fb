"""The base class of a student's Raft."""

from __future__ import annotations

from typing import Protocol

from hraft.lab.messages import AppendEntries, AppendEntriesResponse, Entry, Message, RequestVote, RequestVoteResponse


class Machine(Protocol):
    """The simulated network card, disk and timer of a node."""

    def send(self, to: str, message: Message) -> None:
        """Queue a message for a peer."""

    def persist(self) -> None:
        """Save the node's term, vote and log."""

    def reset_election_timer(self) -> None:
        """Restart the election timer."""


class Node:
    """One node of a cluster. Derive a class `Raft` from this class, and write the methods whose names begin with `on_`.

    The lab sets the attributes before `on_start`, and calls one method at a time.
    """

    #: The name of this node, such as "n1".
    name: str
    #: The names of the other nodes.
    peers: list[str]

    #: `current_term`, `voted_for` and `log` survive a crash, with the values that they had at the last `persist()`.
    current_term: int
    voted_for: str | None
    #: `log[0]` is a placeholder of term 0, so the first real entry has index 1, as in the paper.
    log: list[Entry]

    #: "follower", "candidate" or "leader". The node is a follower after each start.
    role: str
    #: The index of the last entry that this node knows to be committed. It is 0 after each start.
    commit_index: int

    _lab_machine: Machine

    def send(self, to: str, message: Message) -> None:
        """Send a message to a peer. It may be delayed, lost or duplicated, and a response arrives as a call of a handler."""
        self._lab_machine.send(to, message)

    def persist(self) -> None:
        """Save `current_term`, `voted_for` and `log`, so that they survive a crash."""
        self._lab_machine.persist()

    def reset_election_timer(self) -> None:
        """Restart the election timer with a new random timeout."""
        self._lab_machine.reset_election_timer()

    def on_start(self) -> None:
        """Set up further attributes. Called at the first start, and after each crash."""

    def on_election_timeout(self) -> None:
        """Handle the election timer. Never called on a leader."""

    def on_heartbeat_timeout(self) -> None:
        """Handle the heartbeat timer. Only called on a leader."""

    def on_command(self, command: str) -> None:
        """Handle a client's command. Only called on a leader."""

    def on_request_vote(self, sender: str, message: RequestVote) -> None:
        """Handle a candidate's request for a vote."""

    def on_request_vote_response(self, sender: str, message: RequestVoteResponse) -> None:
        """Handle a voter's response."""

    def on_append_entries(self, sender: str, message: AppendEntries) -> None:
        """Handle a leader's entries or heartbeat."""

    def on_append_entries_response(self, sender: str, message: AppendEntriesResponse) -> None:
        """Handle the response to entries or to a heartbeat."""
