"""The clients of a play: each waits until its node has applied the entry at the index of its write."""

from __future__ import annotations

from collections.abc import Callable

from hraft.raft.types import Entry, EntryId


class Clients:
    """The writes that wait for an answer, and those that were confirmed."""

    def __init__(self) -> None:
        #: The word of each write, by its node and its entry.
        self.waiting: dict[tuple[str, EntryId], str] = {}
        #: The node that has confirmed a write, by its entry.
        self.confirmed: dict[EntryId, str] = {}
        #: Gets a line for each answer.
        self.tell: Callable[[str], object] = lambda line: None

    def wait(self, name: str, entry_id: EntryId, word: str) -> None:
        """Note that a node has appended a write."""
        self.waiting[name, entry_id] = word

    def refuse(self, name: str, word: str, reason: str) -> None:
        """Tell a client that its write has failed."""
        self.tell(f"{name} tells its client: {word} is not written, because {reason.replace('this node', name)}")

    def applied(self, name: str, entry: Entry) -> None:
        """Answer the clients of a node whose writes this entry decides."""
        for node, entry_id in list(self.waiting):
            if node != name or entry_id.index != entry.index:
                continue
            word = self.waiting.pop((name, entry_id))
            if entry_id == entry.id:
                self.confirmed[entry_id] = name
                self.tell(f"{name} tells its client: {word} is written")
            else:
                self.refuse(name, word, "another entry took its place")

    def disconnect(self, name: str) -> None:
        """End the wait of the clients of a node that has crashed."""
        for node, entry_id in list(self.waiting):
            if node == name:
                word = self.waiting.pop((name, entry_id))
                self.tell(f"{name} leaves its client without an answer: {word} may or may not be written")
