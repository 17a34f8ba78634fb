"""A simulation that is checked after every event, and hooks that inject a fault when a certain event happens."""

from collections.abc import Callable

from hraft.raft.types import Save
from hraft.simulation.checks.coverage_points import CoveragePoints
from hraft.simulation.checks.disk_check import DiskChecks
from hraft.simulation.checks.safety import LeaderLeaseChecks, MessageChecks, SafetyChecks, StaleAgeChecks, StaleReadChecks
from hraft.simulation.machine.node import Application, Observer, SimulatedNode
from hraft.simulation.machine.world import World
from hraft.simulation.machine.world_config import WorldConfig


class CheckedWorld(World):
    """A simulation with all safety checks, which also counts the coverage points that it reaches."""

    def __init__(self, shape: WorldConfig, application: Application | None = None) -> None:
        super().__init__(shape, application)
        self.marks = CoveragePoints()
        self.disks = DiskChecks()
        self.messages = MessageChecks(self.nodes, self.disks)
        self.safety = SafetyChecks(self.nodes, self.disks, self.messages, self.marks)
        self.committed_log = self.safety.committed_log
        self.pending_faults = PendingFaults()
        ages = StaleAgeChecks(self.clock, shape.election_timeout_seconds)
        self.observers += [self.marks, self.disks, self.messages, self.safety, StaleReadChecks(), ages, self.pending_faults]
        if shape.can_read_by_lease:
            self.observers.insert(0, LeaderLeaseChecks(self.nodes))


class PendingFaults(Observer):
    """Holds callbacks that inject a fault when a certain event happens, such as the next election.

    There is one callback for each kind of event, so a new fault replaces the fault that was waiting for the same event.
    """

    def __init__(self) -> None:
        #: Called after each write of a node's log or Raft state has become durable, before the node receives the result.
        self.after_save: Callable[[SimulatedNode, Save], None] | None = None
        #: Called once, with the next node that becomes the leader.
        self.after_election: Callable[[SimulatedNode], None] | None = None
        #: Called once, with the leader, when the next write is acknowledged to a client while there is a leader.
        self.after_acknowledgement: Callable[[SimulatedNode], None] | None = None
        #: The simulated time until which a requested membership change may still be committed.
        self.member_change_ends_at = 0.0

    def saved(self, node: SimulatedNode, save: Save) -> None:
        if self.after_save is not None:
            self.after_save(node, save)

    def elected(self, node: SimulatedNode) -> None:
        fault, self.after_election = self.after_election, None
        if fault is not None:
            fault(node)

    def write_acknowledged(self, leader: SimulatedNode) -> None:
        """Run the `after_acknowledgement` fault, if one is set. Simulated clients call this when a write is acknowledged."""
        fault, self.after_acknowledgement = self.after_acknowledgement, None
        if fault is not None:
            fault(leader)
