"""The cluster as faults see it: the nodes, which of them have a fault, and the state of the network."""

import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.release.chaos.clients import Record
from tests.release.chaos.links import Conditions, Network
from tests.release.chaos.nodes import CURRENT_SOURCE, Node
from tests.system.faults.mounts import ForgetfulMount


class Stage:
    """A cluster with faults. Used from a single thread, except `nodes`, which is only replaced as a whole."""

    def __init__(
        self, network: Network, folder: Path, chance: random.Random, has_clocks: bool, say: Callable[[str], None]
    ) -> None:
        self.network = network
        self.folder = folder
        self.chance = chance
        self.say = say
        self.has_clocks = has_clocks
        #: The folder with the hraft that each new node runs at first.
        self.first_source = CURRENT_SOURCE
        #: Whether upgrades are the only fault, so that all nodes must serve clients between the restarts.
        self.has_only_upgrades = False
        #: The disk with the data directories, in a run with power cuts.
        self.disk: ForgetfulMount | None = None
        self.record = Record()
        self.nodes: tuple[Node, ...] = ()
        self.violations: list[str] = []
        self.injected: Counter[str] = Counter()
        self._in_hand: set[str] = set()
        self._conditions: dict[int, Conditions] = {}

    def add_node(self, join: list[Node]) -> Node:
        """Start another node."""
        node = Node(self.network, self.folder, f"node{len(self.nodes) + 1}", join, self.has_clocks)
        node.source = self.first_source
        if self.disk is not None:
            node.directory = self.disk.folder / node.name
        if not join:
            node.directory.mkdir()
            (node.directory / "new-cluster").touch()
        node.start()
        self.nodes = (*self.nodes, node)
        return node

    @property
    def is_whole(self) -> bool:
        """Return whether no node has a fault."""
        return not self._in_hand

    def free(self) -> list[Node]:
        """Return the nodes without a fault, the leader first."""
        found = [node for node in self.nodes if node.name not in self._in_hand]
        self.look_after(found)
        self.chance.shuffle(found)
        leader = self.leader_name(found)
        return sorted(found, key=lambda node: node.name != leader)

    def leader_name(self, nodes: list[Node]) -> str:
        """Return the leader that the nodes with the newest term report; empty if there is none."""
        told = [status for node in nodes if (status := node.status(0.5))]
        newest = max(told, key=lambda status: int(status["term"]), default={})
        return str((newest.get("leader") or {}).get("id", ""))

    def look_after(self, nodes: list[Node]) -> None:
        """Report nodes that have exited without a fault, and restart them to continue the run."""
        for node in nodes:
            if not node.is_running():
                assert node.process is not None
                status = node.process.returncode
                self.violations.append(f"{node.name} ended by itself with status {status}; see {node.log_path.name}")
                node.start()

    @contextmanager
    def taking(self, nodes: list[Node]) -> Iterator[None]:
        """Reserve these nodes for one fault."""
        names = {node.name for node in nodes}
        self._in_hand |= names
        try:
            yield
        finally:
            self._in_hand -= names

    @contextmanager
    def under(self, conditions: Conditions) -> Iterator[None]:
        """Add conditions to the network during a fault."""
        token = id(conditions)
        self._conditions[token] = conditions
        try:
            self.network.apply(Conditions.together(self._conditions.values()))
            yield
        finally:
            del self._conditions[token]
            self.network.apply(Conditions.together(self._conditions.values()))

    def inject(self, kind: str, words: str) -> None:
        """Count and print an event."""
        self.injected[kind] += 1
        self.say(f"{kind}: {words}")

    def end(self) -> None:
        """Stop all processes."""
        for node in self.nodes:
            node.kill()
