"""Log entries, and the four messages of the paper's Figure 2. All are immutable, so nodes can share them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class Entry:
    """A log entry: a client's command, and the term in which a leader appended it. The command of a no-op is None."""

    term: int
    command: str | None


@dataclass(frozen=True)
class RequestVote:
    """A candidate asks for a vote, and names the index and the term of its last log entry."""

    term: int
    last_log_index: int
    last_log_term: int


@dataclass(frozen=True)
class RequestVoteResponse:
    """The response to RequestVote, with the voter's current term."""

    term: int
    vote_granted: bool


@dataclass(frozen=True)
class AppendEntries:
    """A leader sends the entries that follow `prev_log_index`. Without entries, the message is a heartbeat.

    `entries` can be any sequence, and arrives as a tuple.
    """

    term: int
    prev_log_index: int
    prev_log_term: int
    entries: Sequence[Entry]
    leader_commit: int

    def __post_init__(self) -> None:
        try:
            entries = iter(self.entries)
        except TypeError:
            raise TypeError(f"entries must be a sequence of Entry, such as a list, and not {self.entries!r:.60}") from None
        object.__setattr__(self, "entries", tuple(entries))


@dataclass(frozen=True)
class AppendEntriesResponse:
    """The response to AppendEntries, with the receiver's current term.

    After a success, `match_index` is the index up to which the receiver's log is known to equal the leader's. In a refusal,
    `match_index` can be any hint for the leader, and the lab does not check its value.
    """

    term: int
    success: bool
    match_index: int


Message = RequestVote | RequestVoteResponse | AppendEntries | AppendEntriesResponse

#: The method of a node that handles each kind of message.
HANDLERS: dict[type, str] = {
    RequestVote: "on_request_vote",
    RequestVoteResponse: "on_request_vote_response",
    AppendEntries: "on_append_entries",
    AppendEntriesResponse: "on_append_entries_response",
}
