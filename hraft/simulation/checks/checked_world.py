"""A simulated world that is checked after every event, and what its faults wait for."""

from __future__ import annotations

from collections.abc import Callable

from hraft.raft.types import Save
from hraft.simulation.checks.disk_check import DiskChecks
from hraft.simulation.checks.marks import Marks
from hraft.simulation.checks.safety import MessageChecks, SafetyChecks, StaleAges, StaleReads
from hraft.simulation.machine.node import Application, Observer, SimulatedNode
from hraft.simulation.machine.shape import Shape
from hraft.simulation.machine.world import World


class CheckedWorld(World):
    """A world with safety checks and coverage marks."""

    def __init__(self, shape: Shape, application: Application | None = None) -> None:
        super().__init__(shape, application)
        self.marks = Marks()
        self.disks = DiskChecks()
        self.messages = MessageChecks(self.nodes, self.disks)
        self.safety = SafetyChecks(self.nodes, self.disks, self.messages, self.marks)
        self.committed_log = self.safety.committed_log
        self.pending_faults = PendingFaults()
        ages = StaleAges(self.clock, shape.election_timeout_seconds)
        self.observers += [self.marks, self.disks, self.messages, self.safety, StaleReads(), ages, self.pending_faults]


class PendingFaults(Observer):
    """Faults that wait for a moment. A new one replaces the one that waits for the same moment."""

    def __init__(self) -> None:
        #: Called for each save that is durable but not yet known to its node.
        self.after_save: Callable[[SimulatedNode, Save], None] | None = None
        #: Called once: for the next node that becomes leader, and for the leader when the next write is acknowledged.
        self.after_election: Callable[[SimulatedNode], None] | None = None
        self.after_acknowledgement: Callable[[SimulatedNode], None] | None = None
        #: Until then, a membership change that was requested may still be committed.
        self.member_change_ends_at = 0.0

    def saved(self, node: SimulatedNode, save: Save) -> None:
        if self.after_save is not None:
            self.after_save(node, save)

    def elected(self, node: SimulatedNode) -> None:
        fault, self.after_election = self.after_election, None
        if fault is not None:
            fault(node)

    def write_acknowledged(self, leader: SimulatedNode) -> None:
        """Called by clients."""
        fault, self.after_acknowledgement = self.after_acknowledgement, None
        if fault is not None:
            fault(leader)
