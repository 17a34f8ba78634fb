"""One simulation run: the nodes of a cluster and their network, running in one thread and determined by one seed.

`World` runs the scheduled events one at a time, and notifies its observers of what happens. The first violated rule ends the run
with a `Violation`.
"""

import traceback
from collections.abc import Callable
from functools import partial

from twisted.logger import ILogObserver, LogEvent, globalLogPublisher
from twisted.python.failure import Failure
from zope.interface import implementer

from hraft.errors import ChangeRefused, NodeRemoved, NotLeader, PeerUnreachable, WrongPeer
from hraft.kv.store import KeyValueStore
from hraft.node.environment import Conditions
from hraft.peers.interface import JoinOutcome
from hraft.raft.types import Configuration, Role
from hraft.simulation.machine.node import Application, Instance, Observer, Platform, SimulatedNode
from hraft.simulation.machine.process import DelayedCall
from hraft.simulation.machine.trace import Violation
from hraft.simulation.machine.world_config import WorldConfig

FORM_SECONDS = 60.0
#: The number of keys per leaf in the store's key table. It is small, so that the few keys of a simulation fill several leaves.
#: The reference stores that the checks compare with use the default sizes.
_LEAF_KEYS_COUNT = 4
_JOIN_RETRY_SECONDS = 0.5
#: The distances of the sites from the main site, as shares of the election timeout. The longest round trip is a tenth of that
#: timeout, as docs/operate/members.md#zones-and-regions advises.
_DISTANCE_SHARES = (0.0, 0.01, 0.05)


@implementer(ILogObserver)
class World(Platform):
    """One simulation run: the nodes of a cluster, and the loop that runs their events.

    Unless another `application` is given, the nodes run the key-value store.
    """

    def __init__(self, shape: WorldConfig, application: Application | None = None) -> None:
        super().__init__(shape, application or Application(partial(KeyValueStore, shape.store_limits, _LEAF_KEYS_COUNT)))
        self.nodes: dict[str, SimulatedNode] = {}
        self.conditions = Conditions(self.clock, lambda: False)
        #: The last committed cluster configuration (its voters and learners).
        self.configuration = Configuration()
        self.commit_index = 0
        #: The probability that an event keeps its process busy for up to one tick; see `WorldConfig.busy_share`.
        self.busy_share = 0.0
        self.events_count = 0
        self._busy_random = self.stream("busy")

    # --- nodes -----------------------------------------------------------------------------------

    def add_node(self) -> SimulatedNode:
        """Create a node without starting it, and return it."""
        number = len(self.nodes)
        rates = self.shape.clock_rates
        node = SimulatedNode(self, f"node{number}", rates[number % len(rates)])
        if "sites" in self.shape.kinds:
            stream = self.stream(f"site/{node.node_id}")
            node.avoids_leadership = stream.random() < 0.5
            share = stream.choice(_DISTANCE_SHARES)
            self.network.distances_seconds[node.node_id] = share * self.shape.election_timeout_seconds
        self.nodes[node.node_id] = node
        return node

    def form(self, before_start: Callable[[SimulatedNode], None] = lambda node: None) -> None:
        """Form the cluster: the first node bootstraps it, the others join one by one.

        `before_start` is called with each node while its disk is still empty.
        """
        first = self.add_node()
        before_start(first)
        first.start(bootstrap=True)
        self.run_until(lambda: self.leader() is not None, FORM_SECONDS, "the first node leads")
        for _ in range(self.shape.nodes_count - 1):
            node = self.add_node()
            before_start(node)
            node.start()
            self.join(node)
            self.run_until(partial(self._is_voter, node), FORM_SECONDS, f"{node.node_id} has joined")

    def _is_voter(self, node: SimulatedNode) -> bool:
        return node.node_id in self.configuration.voters

    def join(self, node: SimulatedNode) -> Joiner:
        """Make a node send join requests until it is a member."""
        joiner = Joiner(self, node)
        joiner.start()
        return joiner

    def heal(self) -> None:
        """End the faults of links, disks and processes, and start the nodes that are down. `network.faults` stays in effect."""
        self.network.heal()
        for node in self.nodes.values():
            node.heal_disk()
            node.resume()
        for node in self.nodes.values():
            node.start()

    def up(self) -> list[SimulatedNode]:
        """Return the running nodes."""
        return [node for node in self.nodes.values() if node.is_up]

    def leader(self) -> SimulatedNode | None:
        """Return the leader with the highest term among the nodes that are running and not paused, or None if there is none."""
        leaders = [node for node in self.up() if not node.is_paused and node.role is Role.LEADER]
        return max(leaders, key=lambda node: node.state.term, default=None)

    def members(self) -> list[SimulatedNode]:
        """Return the members of the committed configuration, except for nodes whose disk was wiped."""
        return [self.nodes[node_id] for node_id in self.configuration.members if not self.nodes[node_id].is_wiped]

    def describe(self) -> str:
        """Return the state of all nodes in one line."""
        return "; ".join(node.describe() for node in self.nodes.values())

    # --- events ----------------------------------------------------------------------------------

    def run(self, seconds: float) -> None:
        """Run all events that are due in the next `seconds` of simulated time. Raises Violation."""
        self._run(lambda: False, seconds)

    def run_while(self, condition: Callable[[], bool], seconds: float) -> None:
        """Run as long as a condition holds, but at most for `seconds`. Raises Violation."""
        self._run(lambda: not condition(), seconds)

    def run_until(self, condition: Callable[[], bool], seconds: float, what: str) -> float:
        """Run until a condition holds, and return how long that took. Raises Violation if it takes longer than `seconds`.

        `what` describes the condition for the error message.
        """
        begin = self.clock.now
        if not self._run(condition, seconds):
            raise Violation("a condition was not reached in time", f"not within {seconds:g} s: {what}; {self.describe()}")
        return self.clock.now - begin

    def _run(self, condition: Callable[[], bool], seconds: float) -> bool:
        end = self.clock.now + seconds
        globalLogPublisher.addObserver(self)
        try:
            while not condition():
                is_over = not self._step(end)
                if self.violation is not None:
                    raise self.violation
                if is_over:
                    return False
            return True
        finally:
            globalLogPublisher.removeObserver(self)

    def _step(self, until: float) -> bool:
        """Run the next event, and notify the observers of what it changed.

        Return False if no event is due by the time `until`, otherwise True.
        """
        call = self.clock.next_call(until)
        if call is None:
            return False
        self.events_count += 1
        try:
            call.function(*call.arguments, **call.keywords)
        except Violation as violation:
            self.report(violation)
        except Exception:
            self.report(Violation("unhandled exception", traceback.format_exc()))
        if call.owner is not None:
            call.owner.mark_active()
        for process in self.clock.active:
            node = self.nodes[process.node_id]
            if node.instance is not None and node.instance.process is process:
                self._examine(node, node.instance, call)
            if self.busy_share and self._busy_random.random() < self.busy_share:
                process.work(self._busy_random.uniform(0.0, self.shape.timing.tick_seconds))
        self.clock.active.clear()
        self.conditions.check()
        return True

    def _examine(self, node: SimulatedNode, instance: Instance, event: DelayedCall) -> None:
        """Notify the observers that `node` took part in `event`, and of any election or commit that resulted."""
        self.announce(Observer.after_event, node, event)
        if self.violation is not None:
            return  # The checks that follow may assume the rule that was just violated.
        state, was_leader = node.state, instance.was_leader
        instance.was_leader = state.role is Role.LEADER
        if instance.was_leader and not was_leader:
            self.announce(Observer.elected, node)
        if state.commit_index > self.commit_index:
            entries = state.log.between(self.commit_index + 1, state.commit_index)
            self.commit_index = state.commit_index
            for entry in entries:
                self.trace.record("entry %s of term %s, %s, is committed", entry.index, entry.term, entry.kind.value)
                if entry.configuration is not None:
                    voters, learners = ", ".join(entry.configuration.voters), ", ".join(entry.configuration.learners)
                    self.trace.record("the voters are %s, the learners %s", voters, learners)
                    self.configuration = entry.configuration
            self.announce(Observer.committed, node, entries)

    def __call__(self, event: LogEvent) -> None:
        """Receive an event from Twisted's log, and fail the simulation if the event carries a Failure.

        A logged Failure is either a bug or an unhandled error in a Deferred.
        """
        failure = event.get("log_failure")
        if failure is not None:
            self.report(Violation("unhandled error in a Deferred", failure.getTraceback()))


class Joiner:
    """Sends join requests for a node to random members. It replaces `hraft.server.cluster.join_client`, which uses HTTP.

    The requests stop when the node has become a member or has been rejected permanently. After a permanent rejection, `rejection`
    holds the error.
    """

    def __init__(self, world: World, node: SimulatedNode) -> None:
        self._world = world
        self._node = node
        self._random = world.stream(f"joiner/{node.node_id}/{node.starts_count}")
        self.is_over = False
        self.rejection: ChangeRefused | None = None

    def start(self) -> None:
        """Send a join request now, and retry periodically until the node has joined or is rejected permanently."""
        if self.is_over:
            return
        self._world.clock.schedule(self._random.uniform(0.5, 1.5) * _JOIN_RETRY_SECONDS, None, self.start)
        node = self._node
        members = [other for other in self._world.members() if other is not node and other.is_up]
        if not node.is_up or not members:
            return
        member = self._random.choice(members)
        member.running.process.callLater(0, self._send, member, node.service.has_empty_log)

    def _send(self, member: SimulatedNode, has_empty_log: bool) -> None:
        address = self._node.address
        response = member.service.join(self._node.node_id, address, has_empty_log)
        response.addCallbacks(self._joined, self._failed, (address,), errbackArgs=(has_empty_log,))
        response.addErrback(self._world.report_failure)

    def _joined(self, outcome: JoinOutcome, address: str) -> None:
        self.is_over = True
        self._world.announce(Observer.joined, self._node, address, outcome.role)
        self._world.trace.record("%s has joined as a %s", self._node.node_id, outcome.role)

    def _failed(self, failure: Failure, was_empty: bool) -> None:
        error = failure.value
        assert error is not None
        if was_empty and not (self._node.is_up and self._node.service.has_empty_log):
            # The request reported an empty log, but the node has since become a member or crashed. So this response is outdated.
            return
        self._world.announce(Observer.not_joined, self._node, error)
        if isinstance(error, ChangeRefused) and not error.temporary:
            self.is_over = True
            self.rejection = error
            self._world.trace.record("%s is refused: %s", self._node.node_id, error)
        elif not isinstance(error, ChangeRefused | NodeRemoved | NotLeader | PeerUnreachable | WrongPeer):
            failure.raiseException()
