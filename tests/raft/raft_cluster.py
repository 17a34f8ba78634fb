"""The cluster of `hraft study`, with additional helper methods for tests."""

from hraft.errors import NotLeader
from hraft.raft.node import RaftNode
from hraft.raft.types import EntryId, Envelope, Message, Role
from hraft.study import cluster
from hraft.study.cluster import Disk


class Cluster(cluster.Cluster):
    def wipe(self, name: str) -> None:
        """Lose the whole disk and start again under the old id (D19)."""
        self.start(name, Disk(is_wiped=True))

    def deliver_from(self, sender: str, to: str, message: Message) -> None:
        """Hand in a message that a test made up."""
        self.deliver(Envelope(sender, to, message))

    def leader(self) -> str | None:
        """Return the running leader with the highest term, or None if there is none."""
        leading = [name for name, server in self.servers.items() if server.node and server.node.role is Role.LEADER]
        return max(leading, key=lambda name: self[name].current_term, default=None)

    def elect(self, name: str) -> RaftNode:
        """Let `name` time out, and win; the others hear no other leader any more. Everything is delivered."""
        for other, server in self.servers.items():
            if server.node is not None and other != name and server.node.role is not Role.LEADER:
                while server.node.state.has_leader_contact:
                    server.node.state.ticks_since_leader += 1
        self.time_out(name)
        self.pump()
        assert self[name].role is Role.LEADER, f"{name} was not elected"
        return self[name]

    def time_out(self, name: str) -> None:
        """Tick until the election timer fires."""
        node = self[name]
        node.state.election_ticks = node.state.randomized_election_timeout_ticks - 1
        self.tick(name)

    def write(self, name: str, command: bytes = b"{}") -> EntryId:
        """Propose, and let it be committed and known everywhere."""
        entry_id = self.propose(name, command)
        self.pump()
        self.pass_time(1)
        return entry_id

    def must_lead(self) -> RaftNode:
        leader = self.leader()
        if leader is None:
            raise NotLeader(None)
        return self[leader]

    def take(self, to: str, kind: type | None = None, sender: str | None = None) -> list[Envelope]:
        """Take some messages off the wire."""
        taken = [
            envelope
            for envelope in self.wire
            if envelope.to == to
            and (kind is None or isinstance(envelope.message, kind))
            and (sender is None or envelope.sender == sender)
        ]
        self.wire = [envelope for envelope in self.wire if all(envelope is not other for other in taken)]
        return taken
