"""What the steps, the table and the page need from a cluster, whether its nodes run hraft's Raft or a student's."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol


class EntryView(NamedTuple):
    """A log entry as it is shown. Its term is 0 if a snapshot has replaced it."""

    term: int
    word: str


class NodeView(NamedTuple):
    """The state of a node. If the role is "down", this is the state on its disk, which has no commit index."""

    name: str
    role: str
    term: int
    vote: str | None
    commit_index: int | None
    last_index: int
    entry_at: Callable[[int], EntryView]


class SteppedCluster(Protocol):
    """A cluster in which a message is only delivered when a step asks for that."""

    #: The messages that wait, oldest first. Each envelope has `sender`, `to` and `message`.
    wire: list[Any]
    #: Groups of nodes that exchange no messages with the other nodes.
    partitions: list[frozenset[str]]
    #: The failure that has ended the run, as a sentence.
    harm: str | None

    @property
    def servers(self) -> Mapping[str, object]:
        """The nodes by name, including those that are down."""

    def view(self, name: str) -> NodeView:
        """Return the current state of a node."""

    def text_of(self, message: Any) -> str:
        """Return a message as one line."""

    def label_of(self, message: Any) -> str:
        """Return the few letters that fit on the arrow of a message."""

    def deliver(self, envelope: Any) -> None:
        """Pass a message to its receiver, unless the receiver is down."""

    def settle(self, name: str) -> None:
        """Put the messages of a node on the wire. The cluster calls this after each event of the node."""

    def crash(self, name: str) -> None:
        """Stop a node at once."""


def are_separated(partitions: Sequence[frozenset[str]], one: str, other: str) -> bool:
    """Return whether a partition lies between two nodes."""
    return any((one in group) != (other in group) for group in partitions)
