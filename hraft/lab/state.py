"""The state of a student's node, and the checks that its attributes and messages have the right types."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from reprlib import repr as short_repr
from typing import Any, NamedTuple

from hraft.lab.failures import Misuse
from hraft.lab.messages import HANDLERS, AppendEntries, AppendEntriesResponse, Entry, Message, RequestVote
from hraft.lab.node import Node

PLACEHOLDER = Entry(0, None)
#: The highest term or index that the lab accepts, so that the numbers stay printable. Correct code stays far below this limit.
_HIGHEST_NUMBER = 10**9


class State(NamedTuple):
    """A copy of the five attributes of a node that the lab checks. The defaults are those of a new node."""

    role: str = "follower"
    term: int = 0
    vote: str | None = None
    log: tuple[Entry, ...] = (PLACEHOLDER,)
    commit_index: int = 0

    @property
    def last_index(self) -> int:
        return len(self.log) - 1

    @property
    def recency(self) -> tuple[int, int]:
        """The term and the index of the last entry. Of two logs, the one with the greater pair is more up to date."""
        return self.log[-1].term, len(self.log) - 1

    def has(self, index: int, entry: Entry) -> bool:
        return index < len(self.log) and self.log[index] == entry


class Event(NamedTuple):
    """One call of a method of a student's node, with its effects."""

    name: str
    method: str
    #: The sender and the message for a handler, the command for `on_command`, and otherwise nothing.
    arguments: tuple[Any, ...]
    before: State
    after: State
    #: The receiver and the message of each `send`.
    sent: list[tuple[str, Message]]
    #: The new content of the disk, or None if it has not changed.
    saved: State | None
    has_reset_timer: bool


def read_state(node: Node, known: State, commands: Collection[str]) -> State:
    """Return the node's state. Raises Misuse if an attribute has a wrong type or an invalid value.

    `known` is the node's previous state. If nothing has changed, that same object is returned. `commands` has the commands that
    clients have sent. A log entry must have one of these commands, or None.
    """
    try:
        role, term, vote, log, commit_index = node.role, node.current_term, node.voted_for, node.log, node.commit_index
    except AttributeError as error:
        raise Misuse(f"the node needs its attribute self.{error.name}") from None
    if not isinstance(log, list):
        raise Misuse(f"self.log must be a list, but is {short_repr(log)}")
    entries = tuple(log)
    if (role, term, vote, entries, commit_index) == known:
        return known
    if role not in ("follower", "candidate", "leader"):
        raise Misuse(f'self.role must be "follower", "candidate" or "leader", but is {short_repr(role)}')
    _check_number("self.current_term", term)
    _check_number("self.commit_index", commit_index)
    if vote is not None and vote != node.name and vote not in node.peers:
        raise Misuse(f"self.voted_for must be the name of a node or None, but is {short_repr(vote)}")
    if entries == known.log:
        entries = known.log  # The safety checks recognize an unchanged log by its identity.
    else:
        if entries[:1] != (PLACEHOLDER,):
            raise Misuse(f"self.log[0] must stay the placeholder {PLACEHOLDER}, but the log is {short_repr(log)}")
        _check_entries("self.log", entries[1:], commands)
    return State(role, term, vote, entries, commit_index)


def check_message(message: Any, commands: Collection[str]) -> None:
    """Raise Misuse unless `message` is one of the four Raft messages, with fields of the right types."""
    kind = type(message)
    if kind not in HANDLERS:
        names = ", ".join(each.__name__ for each in HANDLERS)
        raise Misuse(f"send() takes a message ({names}), and not {short_repr(message)}")
    _check_number("the term of a message", message.term)
    if kind is AppendEntries:
        if message.prev_log_index == -1:
            raise Misuse("prev_log_index is -1; a peer's nextIndex must not fall below 1, even after many refusals")
        _check_number("prev_log_index", message.prev_log_index)
        _check_number("prev_log_term", message.prev_log_term)
        _check_number("leader_commit", message.leader_commit)
        _check_entries("entries", message.entries, commands)
    elif kind is AppendEntriesResponse:
        _check_boolean("success", message.success)
        if message.success:
            _check_number("match_index", message.match_index)
    elif kind is RequestVote:
        _check_number("last_log_index", message.last_log_index)
        _check_number("last_log_term", message.last_log_term)
    else:
        _check_boolean("vote_granted", message.vote_granted)


def _check_number(name: str, value: object) -> None:
    if type(value) is not int or value < 0:
        raise Misuse(f"{name} must be an integer of 0 or more, but is {short_repr(value)}")
    if value > _HIGHEST_NUMBER:
        raise Misuse(f"{name} is greater than {_HIGHEST_NUMBER:,}")


def _check_boolean(name: str, value: object) -> None:
    if type(value) is not bool:
        raise Misuse(f"{name} must be True or False, but is {short_repr(value)}")


def _check_entries(name: str, entries: Iterable[object], commands: Collection[str]) -> None:
    for entry in entries:
        if type(entry) is not Entry:
            raise Misuse(f"{name} must contain only Entry objects, but contains {short_repr(entry)}")
        _check_number("the term of an Entry(term, command)", entry.term)
        if entry.term == 0:
            raise Misuse(f"{name} has an entry of term 0, but only the placeholder, which stays at log[0], has that term")
        if entry.command is not None and not (isinstance(entry.command, str) and entry.command in commands):
            raise Misuse(
                f"{name} has an entry with the command {short_repr(entry.command)}, which no client has sent; "
                "store the argument of on_command unchanged, or None for a no-op"
            )
