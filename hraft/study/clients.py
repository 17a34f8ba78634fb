"""The simulated clients of `hraft study`.

A client sends a write to one node. If the node accepts the write, the client waits until that node applies the entry at the
write's log index.
"""

from collections.abc import Callable

from hraft.raft.types import Entry, EntryId


class Clients:
    """Tracks the writes that are waiting for a response, and the writes that were acknowledged."""

    def __init__(self) -> None:
        #: The pending writes. Maps (node name, entry id) to the word that the client wants to write.
        self.waiting: dict[tuple[str, EntryId], str] = {}
        #: The acknowledged writes. Maps the entry id of each write to the node that acknowledged it.
        self.confirmed: dict[EntryId, str] = {}
        #: A callback that receives a line of output for each response to a client, and for each write that a crash leaves
        #: without a response.
        self.tell: Callable[[str], object] = lambda line: None

    def wait(self, name: str, entry_id: EntryId, word: str) -> None:
        """Record that the node `name` has appended a write to its log, and that the client is waiting for the response."""
        self.waiting[name, entry_id] = word

    def refuse(self, name: str, word: str, reason: str) -> None:
        """Report that the node `name` responds to a client's write with a failure."""
        self.tell(f"{name} tells its client: {word} is not written, because {reason.replace('this node', name)}")

    def applied(self, name: str, entry: Entry) -> None:
        """Respond to the clients of the node `name` that wait for the index of `entry`, which the node has just applied.

        A write has succeeded if `entry` is that write's own entry. It has failed if another entry took its index.
        """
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
        """Drop the pending writes of the crashed node `name`, and report that their outcome is unknown."""
        for node, entry_id in list(self.waiting):
            if node == name:
                word = self.waiting.pop((name, entry_id))
                self.tell(f"{name} leaves its client without an answer: {word} may or may not be written")
