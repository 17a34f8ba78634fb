"""A cluster whose nodes run Raft with one rule removed, to show why the rule is needed.

The cluster keeps running after a node's first wrong decision, until a safety violation occurs that would affect users.
"""

from collections.abc import Callable
from typing import Any

from hraft.raft.invariants import StateSummary
from hraft.raft.node import RaftNode
from hraft.raft.types import AppendEntries, Entry, EntryKind, Envelope, Role, Save
from hraft.study.clients import Clients
from hraft.study.cluster import Cluster, Committed, Server, digest_of
from hraft.study.notation import text_of_entry


class UnsafeCluster(Cluster):
    """A `Cluster` that reports violations of Raft's safety properties (Figure 3 of the paper) instead of raising an exception.

    A violation that does not affect users yet is passed to `on_warning`. The first violation that does is stored in `harm`.
    """

    def __init__(self, *arguments: Any) -> None:
        self.clients = Clients()
        self.on_warning: Callable[[str], object] = lambda words: None
        #: Maps a log index to the node that first committed the entry at that index.
        self._committers: dict[int, str] = {}
        super().__init__(*arguments)

    def deliver(self, envelope: Envelope) -> None:
        """Deliver a message, and record a safety violation if it reveals a leader that lacks a committed entry.

        Unlike in the Raft paper, an hraft follower rejects a leader that contradicts the follower's committed entries. The
        entries are then never overwritten, so the rejection itself has to count as the violation.
        """
        refused_count = len(self.refused)
        super().deliver(envelope)
        sender = self.servers[envelope.sender]
        is_rejected = len(self.refused) > refused_count and isinstance(envelope.message, AppendEntries)
        if is_rejected and sender.node is not None and (entry := self._first_missing(sender)):
            self._record_harm(
                f"{self._describe_commit(entry)}, but the leader {sender.name} lacks that entry, "
                f"which {envelope.to} knows to be committed (Leader Completeness)"
            )

    def _check_event(self, server: Server, before: StateSummary) -> None:
        """Skip the invariant checks. They would fail as soon as a node breaks the removed rule, before the consequences show."""

    def _write(self, server: Server, save: Save) -> None:
        server.disk.save(save, server.digests)

    def _check_entry_ids(self, node: RaftNode, save: Save) -> None:
        for entry in save.entries:
            previous_term = node.term_at(entry.index - 1)
            known_term, _ = self.known.setdefault(entry.id, (previous_term, entry))
            if known_term != previous_term:
                self.on_warning(
                    f"{node.state.node_id} and the leader both have {text_of_entry(entry)}, "
                    f"but their entries {entry.index - 1} differ (Log Matching)"
                )

    def _observe(self, server: Server) -> None:
        term = server.up.current_term
        if server.up.role is not Role.LEADER or self.leaders.get(term) == server.name:
            return
        if term in self.leaders:
            self._record_harm(
                f"{self.leaders[term]} and {server.name} were both elected in term {term}, "
                "so they can give the same index and term to different writes (Election Safety)"
            )
            return
        self.leaders[term] = server.name
        if entry := self._first_missing(server):
            self.on_warning(f"{server.name} leads without the committed entry {text_of_entry(entry)} (Leader Completeness)")

    def _apply(self, server: Server, entry: Entry) -> None:
        server.applied_index = entry.index
        server.digest = digest_of(server.digest, entry)
        if entry.index > len(self.history):
            self.history.append(Committed(entry, server.digest, server.up.current_term))
            self._committers[entry.index] = server.name
        first = self.history[entry.index - 1].entry
        if entry == first:
            return
        if entry.id in self.clients.confirmed and first.id not in self.clients.confirmed:
            other = f"the committed entry {entry.index} is {text_of_entry(first)}"
            self._record_harm(f"{self._describe_commit(entry)}, but {other} (State Machine Safety)")
        elif entry.term < first.term:
            other = f"{server.name} has applied {text_of_entry(entry)} at that index"
            self._record_harm(f"{self._describe_commit(first)}, but {other} (State Machine Safety)")
        else:
            other = f"{server.name} has replaced that entry with {text_of_entry(entry)}"
            self._record_harm(f"{self._describe_commit(first)}, and {other} (State Machine Safety)")

    def _first_missing(self, server: Server) -> Entry | None:
        """Return an entry that the node lacks although it was committed before the node's current term, or None.

        If several entries are missing, prefer a client's write.
        """
        state = server.up.state
        earlier = [each.entry for each in self.history[state.log.base.index :] if each.committed_in_term < state.term]
        missing = [entry for entry in earlier if not state.log.holds(entry.id)]
        return min(missing, key=lambda entry: entry.kind is not EntryKind.COMMAND, default=None)

    def _describe_commit(self, entry: Entry) -> str:
        if entry.id in self.clients.confirmed:
            return f"{self.clients.confirmed[entry.id]} told its client that {entry.command.decode()} was written"
        return f"{self._committers[entry.index]} committed {text_of_entry(entry)}"

    def _record_harm(self, harm: str) -> None:
        self.harm = self.harm or harm
