"""A cluster that begins at the previous release's feature level, and whose nodes are upgraded one by one under load.

The nodes always run the present code. A node that stands for the previous release only reports the lower level to its peers, and
never raises the level itself.
"""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from hraft.feature_level import PEER_LEVEL, SUPPORTED_LEVEL
from hraft.raft.codec import new_entry
from hraft.raft.node import bootstrap_save
from hraft.raft.types import Configuration, Entry, EntryKind, Role
from hraft.simulation.machine.node import ObservedStorage, Observer, SimulatedNode
from hraft.simulation.machine.process import DelayedCall
from hraft.simulation.machine.trace import Violation
from hraft.simulation.machine.world import World

#: The probability that the leader crashes while it raises the level. This can happen to several leaders in a row.
_CRASH_CHANCE = 0.6


class RollingUpgrade(Observer):
    """Upgrades the nodes, often crashes the leader while it raises the level, and checks that the level never rises too early.

    Pass `prepare` to `World.form`, and then call `start`.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._random = world.stream("rolling upgrade")
        self._restart: Callable[[SimulatedNode], None] | None = None
        #: The last term whose leader was seen to raise the level.
        self._raising_term = 0
        world.observers.append(self)

    def prepare(self, node: SimulatedNode) -> None:
        """Give the first node, and most of the others, the previous release. The first node also gets the first log entry."""
        is_first = len(self._world.nodes) == 1
        if is_first or self._random.random() < 0.7:
            node.supported_level = PEER_LEVEL
        if is_first:
            configuration = Configuration(voters={node.node_id: node.address}, feature_level=PEER_LEVEL)
            entry = new_entry(1, 1, EntryKind.CONFIGURATION, configuration=configuration)
            storage = ObservedStorage(node)
            storage.recover()
            storage.save(replace(bootstrap_save(node.node_id, node.address), entries=(entry,)))
            storage.close()

    def start(self, seconds: float, restart: Callable[[SimulatedNode], None]) -> None:
        """Upgrade all nodes within `seconds`. `restart` must crash a node at once, and start it again later."""
        self._restart = restart
        old = [node for node in self._world.nodes.values() if node.supported_level < SUPPORTED_LEVEL]
        for node in old:
            # The last node comes much later, so that an upgraded leader has to wait for it.
            share = self._random.uniform(0.7, 1.0) if node is old[-1] else self._random.uniform(0.1, 0.4)
            self._world.clock.schedule(share * seconds, None, self._upgrade, (node,))

    def stop(self) -> None:
        """Crash no more nodes."""
        self._restart = None

    def check_end(self) -> None:
        """Raise Violation unless the level has risen. Call this when the cluster has been free of faults for a while."""
        world = self._world
        is_complete = len(world.members()) == len(world.configuration.members)
        if is_complete and world.configuration.feature_level < SUPPORTED_LEVEL:
            raise Violation("the level rises once all members support it", world.describe())

    def _upgrade(self, node: SimulatedNode) -> None:
        if node.supported_level < SUPPORTED_LEVEL:
            self._world.trace.record("%s is upgraded", node.node_id)
            node.supported_level = SUPPORTED_LEVEL
            self._crash(node)

    def _crash(self, node: SimulatedNode) -> None:
        if self._restart is not None and node.is_up:
            self._restart(node)

    # --- Observer --------------------------------------------------------------------------------

    def after_event(self, node: SimulatedNode, event: DelayedCall) -> None:
        if node.role is Role.LEADER and node.state.term > self._raising_term and node.running.is_raising_level:
            self._raising_term = node.state.term
            if self._random.random() < _CRASH_CHANCE:
                self._world.clock.schedule(self._random.choice((0.0, 0.002, 0.01)), None, self._crash, (node,))

    def committed(self, node: SimulatedNode, entries: Sequence[Entry]) -> None:
        for configuration in (entry.configuration for entry in entries if entry.configuration is not None):
            for member in configuration.members:
                if self._world.nodes[member].supported_level < configuration.feature_level:
                    raise Violation("the level rises only if all members support it", f"{member} is in {configuration}")
