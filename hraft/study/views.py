"""The cluster interface that the steps, the table of nodes and the HTML page use.

The interface is the same whether the nodes run hraft's Raft or a student's implementation.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol


class EntryView(NamedTuple):
    """A log entry for display. `term` is 0 if a snapshot has replaced the entry."""

    term: int
    word: str


class NodeView(NamedTuple):
    """A node's state for display.

    If `role` is "down", the fields describe the node's disk. `commit_index` is then None, because it is not stored on disk.
    """

    name: str
    role: str
    term: int
    vote: str | None
    commit_index: int | None
    last_index: int
    entry_at: Callable[[int], EntryView]


class SteppedCluster(Protocol):
    """A cluster in which a message is only delivered when a step asks for that."""

    #: The messages that were sent but not yet delivered or lost, oldest first. Each item has `sender`, `to` and `message`.
    wire: list[Any]
    #: Groups of nodes that exchange no messages with the other nodes.
    partitions: list[frozenset[str]]
    #: A sentence that describes the failure that ended the run, or None if there has been no failure.
    harm: str | None

    @property
    def servers(self) -> Mapping[str, object]:
        """The nodes by name, including those that are down."""

    def view(self, name: str) -> NodeView:
        """Return the current state of a node."""

    def text_of(self, message: Any) -> str:
        """Return a message as one line."""

    def label_of(self, message: Any) -> str:
        """Return a short label for the message's arrow in the sequence diagram."""

    def deliver(self, envelope: Any) -> None:
        """Pass a message to its receiver, unless the receiver is down."""

    def settle(self, name: str) -> None:
        """Ensure that a node's outgoing messages are on `wire`. The cluster calls this after each event of the node."""

    def crash(self, name: str) -> None:
        """Stop a node at once."""


def are_separated(partitions: Sequence[frozenset[str]], one: str, other: str) -> bool:
    """Return whether a partition lies between two nodes."""
    return any((one in group) != (other in group) for group in partitions)
