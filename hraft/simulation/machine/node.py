"""A simulated node: a real NodeService with real storage, which can be started, crashed and paused any number of times.

`Platform` is what all nodes of a world run on, and `Observer` receives what happens to them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any, Concatenate, ParamSpec

import msgspec
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from hraft.errors import FormatUnknown, LogCorrupted, StorageFailed, StorageFull
from hraft.feature_level import FEATURE_LEVEL
from hraft.kv.results import decode_result, encode_result
from hraft.kv.store import KeyValueStore
from hraft.node import NodeService
from hraft.node.environment import Environment
from hraft.node.interface import Precautions, Quota, StateMachine
from hraft.node.runtime import NodeRuntime
from hraft.peers.interface import ChunkEnvelope, PeerIdentity, PeerRequest
from hraft.raft.node import RaftNode
from hraft.raft.state import RaftState
from hraft.raft.types import Entry, Envelope, Role, Save, Snapshot
from hraft.server.lease_expiry import LeaseClock
from hraft.simulation.machine.disk import Fault, PowerCut, SimulatedDisk
from hraft.simulation.machine.network import Network, SimulatedTransport
from hraft.simulation.machine.process import DelayedCall, DiskThread, Process, VirtualClock
from hraft.simulation.machine.shape import Shape
from hraft.simulation.machine.trace import Trace, Violation
from hraft.storage.storage import Recovered, Storage

P = ParamSpec("P")

CLUSTER_ID = "simulated"
#: A crash interrupts a job after at most so many of its operations on the disk.
_OPERATIONS_BEFORE_CRASH_COUNT = 6


class Observer:
    """Receives what happens to the nodes of a world. Override the methods that you need, and add it to `World.observers`.

    A method may raise Violation: then the run ends after the current event.
    """

    def started(self, node: SimulatedNode) -> None:
        """A node has started."""

    def resuming(self, node: SimulatedNode) -> None:
        """A paused node is about to continue."""

    def halted(self, node: SimulatedNode, reason: str) -> None:
        """A node has stopped itself."""

    def crashed(self, node: SimulatedNode, instance: Instance, disk: SimulatedDisk) -> None:
        """A process has died. `node.disk` has what is left of `disk`."""

    def recovered(self, node: SimulatedNode, recovered: Recovered) -> None:
        """A start has read the disk."""

    def saving(self, node: SimulatedNode, save: Save) -> None:
        """A save begins."""

    def saved(self, node: SimulatedNode, save: Save) -> None:
        """A save is durable, but its node does not know it yet."""

    def snapshot_written(self, node: SimulatedNode, snapshot: Snapshot) -> None:
        """A snapshot of the node's own state is durable."""

    def log_shortened(self, node: SimulatedNode, removed_files_count: int) -> None:
        """Entries that a snapshot covers were removed from the disk."""

    def message_sent(self, node: SimulatedNode, envelope: Envelope | ChunkEnvelope) -> None:
        """A node sends a message, which may get lost."""

    def message_received(self, node: SimulatedNode, envelope: Envelope | ChunkEnvelope) -> None:
        """A message has arrived. The node has not handled it yet."""

    def part_received(self, node: SimulatedNode) -> None:
        """Data has arrived over a narrow link, and more waits there."""

    def applied(self, node: SimulatedNode, index: int, command: bytes, result: Any) -> None:
        """A node has applied an entry to its state machine."""

    def after_event(self, node: SimulatedNode, event: DelayedCall) -> None:
        """An event in which a running node has taken part is over."""

    def elected(self, node: SimulatedNode) -> None:
        """A node has become leader."""

    def committed(self, node: SimulatedNode, entries: Sequence[Entry]) -> None:
        """A node is the first to regard these entries as committed."""

    def joined(self, node: SimulatedNode, address: str, role: str) -> None:
        """A member has responded that a node has joined at this address."""

    def not_joined(self, node: SimulatedNode, error: BaseException) -> None:
        """A join request has failed."""


@dataclass(frozen=True, slots=True)
class Application:
    """A state machine for each node, and the encoding of its results."""

    make_state_machine: Callable[[], StateMachine]
    encode_result: Callable[[Any], bytes] = encode_result
    decode_result: Callable[[bytes], Any] = decode_result


class Platform:
    """What the nodes of a world run on: the clock, the network and random numbers."""

    def __init__(self, shape: Shape, application: Application) -> None:
        self.shape = shape
        self.application = application
        #: For nodes that start from now on.
        self.cluster_id = CLUSTER_ID
        self.quota: Quota | None = None
        self.clock = VirtualClock()
        self.trace = Trace(self.clock)
        self.network = Network(self.clock, self.stream("network"), shape.messages)
        self.observers: list[Observer] = []
        self.violation: Violation | None = None
        #: Draws the computing time of a background job, such as writing or loading a snapshot.
        self.job_seconds: Callable[[Random], float] = lambda random: 0.0
        self.random = self.stream("world")

    def stream(self, name: str) -> Random:
        """Return the random numbers for one purpose, which do not depend on how many are used for others."""
        return Random(f"{self.shape.seed}/{name}")

    def announce(self, event: Callable[Concatenate[Observer, P], None], *details: P.args, **_: P.kwargs) -> None:
        """Call a method of all observers: `announce(Observer.started, node)`."""
        for observer in self.observers:
            try:
                getattr(observer, event.__name__)(*details)
            except Violation as violation:
                self.report(violation)

    def report(self, violation: Violation) -> None:
        """End the run after the current event. For code below callers that would swallow an exception. The first one counts."""
        if self.violation is None:
            self.violation = violation

    def report_failure(self, failure: Failure) -> None:
        """Report a failure that no other errback has handled. To be added as the last errback."""
        error = failure.value
        if not isinstance(error, Violation):
            error = Violation("unhandled exception", failure.getTraceback())
        self.report(error)


@dataclass(slots=True)
class Instance:
    """A running node: everything that is lost when its process dies."""

    process: Process
    transport: ObservedTransport
    writer: DiskThread
    background: DiskThread
    transfers: DiskThread
    service: NodeService
    #: Only for the key-value store.
    leases: LeaseClock | None
    #: Set by the start.
    runtime: NodeRuntime = field(init=False)
    #: The state of the Raft core, read-only.
    state: RaftState = field(init=False)
    #: Whether the node was the leader after its last event.
    was_leader: bool = False

    @property
    def threads(self) -> tuple[DiskThread, ...]:
        return self.writer, self.transfers, self.background


class SimulatedNode:
    """A node and its disk. `instance` is None while the node is down."""

    def __init__(self, world: Platform, node_id: str, clock_rate: float = 1.0) -> None:
        self.world = world
        self.node_id = node_id
        self.address = f"{node_id}:12000"
        self.http_address = f"{node_id}:11000"
        self.instance: Instance | None = None
        self.disk = SimulatedDisk(node_id)
        #: Whether its disk was replaced by an empty one. Such a node must never vote again.
        self.is_wiped = False
        self.clock_rate = clock_rate
        #: The range of the disk's latency.
        self.disk_seconds = world.shape.disk_seconds
        self.is_stalled = False
        self.starts_count = 0
        self.feature_level = FEATURE_LEVEL
        self._moves_count = 0
        self._random: Random = world.stream(f"node/{node_id}")

    def __repr__(self) -> str:
        return f"SimulatedNode({self.node_id!r})"

    # --- state -----------------------------------------------------------------------------------

    @property
    def is_up(self) -> bool:
        return self.instance is not None

    @property
    def is_paused(self) -> bool:
        return self.instance is not None and self.instance.process.is_paused

    @property
    def running(self) -> Instance:
        """Raises ValueError if the node is down."""
        if self.instance is None:
            raise ValueError(f"{self.node_id} is down")
        return self.instance

    @property
    def service(self) -> NodeService:
        return self.running.service

    @property
    def state(self) -> RaftState:
        return self.running.state

    @property
    def role(self) -> Role | None:
        """None if the node is down."""
        return None if self.instance is None else self.state.role

    @property
    def is_disk_full(self) -> bool:
        """Whether the last save failed because the disk is full. The node retries it and rejects proposals until then (D3)."""
        return self.instance is not None and self.instance.runtime.log_writer.full_reason is not None

    @property
    def is_loading_snapshot(self) -> bool:
        """Whether the node is replacing its state machine by a received snapshot."""
        return self.instance is not None and self.instance.runtime.applier.is_restoring

    @property
    def state_machine(self) -> Any:
        """The application's state machine."""
        observed = self.service.state_machine
        assert isinstance(observed, ObservedStateMachine)
        return observed.inner

    def describe(self) -> str:
        """Return the state in one line."""
        if self.instance is None:
            return f"{self.node_id} down"
        state = self.state
        text = (
            f"{self.node_id} {state.role.value} term {state.term} log {state.log.base.index}..{state.log.last_index} "
            f"persisted {state.persistence.persisted_index} commit {state.commit_index}"
        )
        return text + (" paused" if self.is_paused else "") + (" wiped" if self.is_wiped else "")

    # --- start and crash -------------------------------------------------------------------------

    def start(self, bootstrap: bool = False) -> bool:
        """Start the node if it is down. Returns False if its disk prevents that now. Raises Violation if the disk is damaged."""
        if self.instance is not None:
            return True
        instance = self._new_instance(bootstrap)
        self.starts_count += 1
        try:
            instance.service.startService()
        except (LogCorrupted, FormatUnknown) as error:
            raise Violation("a start can read the disk after a crash", str(error)) from error
        except (StorageFailed, StorageFull, PowerCut) as error:
            if not isinstance(error, PowerCut):
                self.world.trace.record("%s cannot start: %s", self.node_id, type(error).__name__)
            self._stop(instance, loss_chance=1.0)
            return False
        assert instance.service._runtime is not None
        instance.runtime, self.instance = instance.service._runtime, instance
        state = instance.state = instance.runtime.node.state
        state.settings = msgspec.structs.replace(state.settings, **self.world.shape.core_settings)
        self.world.trace.record("%s starts, term %s, last entry %s", self.node_id, state.term, state.log.last_index)
        instance.process.take_part()
        self.world.announce(Observer.started, self)
        return True

    def start_later(self, seconds: float) -> None:
        """Start the node after so many seconds, and retry at the same interval until that succeeds."""
        self.world.clock.schedule(seconds, None, self._start_or_retry, (seconds,))

    def _start_or_retry(self, seconds: float) -> None:
        if not self.start():
            self.start_later(seconds)

    def crash(self, loss_chance: float = 0.0) -> None:
        """Stop the node at once.

        `loss_chance` is the probability that a write without fsync is lost: 0 if only the process is killed, more if the
        machine loses power.
        """
        instance = self.instance
        if instance is None:
            return
        self.world.trace.record("%s crashes, losing %s", self.node_id, loss_chance)
        self.instance = None
        self.feature_level = FEATURE_LEVEL
        disk = self.disk
        self._stop(instance, loss_chance)
        self.world.announce(Observer.crashed, self, instance, disk)

    def pause(self) -> None:
        """Stop the process until `resume`, like SIGSTOP."""
        if self.instance is not None and not self.instance.process.is_paused:
            self.world.trace.record("%s is paused", self.node_id)
            self.instance.process.pause()

    def resume(self) -> None:
        if self.instance is not None and self.instance.process.is_paused:
            self.world.trace.record("%s is resumed", self.node_id)
            self.world.announce(Observer.resuming, self)
            self.instance.process.resume()

    def stall_disk(self) -> None:
        """Make every disk operation hang until `unstall_disk`."""
        self.is_stalled = True
        if self.instance is not None:
            for thread in self.instance.threads:
                thread.stall()

    def unstall_disk(self) -> None:
        self.is_stalled = False
        if self.instance is not None:
            for thread in self.instance.threads:
                thread.resume()

    def heal_disk(self) -> None:
        """End all faults of the disk."""
        self.disk.fault = None
        self.disk.capacity_bytes = None
        self.disk_seconds = self.world.shape.disk_seconds
        self.stall_disk()  # Reschedules the current job, which may have been given a long duration.
        self.unstall_disk()

    def change_address(self, address: str | None = None) -> None:
        """Give the node this address, or one that was never used, for its next start. Raises ValueError if it is up."""
        if self.instance is not None:
            raise ValueError(f"{self.node_id} is up, so its address cannot change")
        self._moves_count += 1
        self.address = address or f"{self.node_id}-{self._moves_count}:12000"
        self.world.trace.record("%s gets the address %s", self.node_id, self.address)

    def wipe(self) -> None:
        """Replace the disk by an empty one. Raises ValueError if the node is up."""
        if self.instance is not None:
            raise ValueError(f"{self.node_id} is up, so its disk cannot be replaced")
        self.world.trace.record("%s gets an empty disk", self.node_id)
        self.disk = SimulatedDisk(self.node_id)
        self.is_wiped = True

    def _new_instance(self, bootstrap: bool) -> Instance:
        world, shape = self.world, self.world.shape
        process = Process(world.clock, self.node_id, self.clock_rate)
        quota_bytes = None if world.quota is None else world.quota.limit_bytes
        identity = PeerIdentity(
            world.cluster_id, self.node_id, self.http_address, feature_level=self.feature_level, quota_bytes=quota_bytes
        )
        transport = ObservedTransport(self, identity, process)
        writer = DiskThread(world.clock, process, self._disk_latency, self._is_immediate_save)
        background = DiskThread(world.clock, process, self._disk_latency, job_seconds=lambda: world.job_seconds(self._random))
        transfers = DiskThread(world.clock, process, self._disk_latency)
        if self.is_stalled:
            for thread in (writer, background, transfers):
                thread.stall()
        state_machine = ObservedStateMachine(self, world.application.make_state_machine())
        environment = Environment(
            clock=process,
            node_id=self.node_id,
            cluster_id=world.cluster_id,
            raft_address=self.address,
            http_address=self.http_address,
            storage=ObservedStorage(self),
            transport=transport,
            run_in_writer=writer,
            save_in_writer=writer.call_briefly,
            run_in_background=background,
            run_in_transfers=transfers,
            choose=self._random.randint,
            halt=partial(self._halted, process),
            timing=shape.timing,
            snapshot_policy=shape.snapshot_policy,
            precautions=Precautions(shape.check_interval_seconds, quota=world.quota),
            feature_level=self.feature_level,
        )
        service = NodeService(
            environment,
            state_machine,
            bootstrap=bootstrap,
            encode_result=world.application.encode_result,
            decode_result=world.application.decode_result,
        )
        is_store = isinstance(state_machine.inner, KeyValueStore)
        leases = LeaseClock(process, service, lambda: self.state_machine) if is_store else None
        return Instance(process, transport, writer, background, transfers, service, leases)

    def _halted(self, process: Process, reason: str) -> None:
        """Stop after a fatal error, and start again later, as a supervisor does."""
        self.world.trace.record("%s halts: %s", self.node_id, reason)
        self.world.announce(Observer.halted, self, reason)
        process.kill()
        self.world.clock.schedule(0.0, None, self.crash, (self.world.shape.loss_chance,))
        self.start_later(self.world.random.uniform(0.5, 5.0))

    def _interrupt_job(self, thread: DiskThread) -> None:
        """Do a random part of the disk operations of the thread's current job."""
        job = thread.current_job
        if job is None or self.is_stalled or self.disk.fault is not None:
            return
        self.disk.fault = power_cut_after(self._random.randint(0, _OPERATIONS_BEFORE_CRASH_COUNT))
        try:
            job.function(*job.arguments)
        except (PowerCut, StorageFull, StorageFailed):
            pass
        finally:
            self.disk.fault = None

    def _stop(self, instance: Instance, loss_chance: float) -> None:
        """Kill the process, and replace the disk by what a random crash leaves of it."""
        instance.process.kill()
        instance.transport.crash()
        for thread in instance.threads:
            thread.stall()
        for thread in reversed(instance.threads):
            self._interrupt_job(thread)
        capacity_bytes, fault = self.disk.capacity_bytes, self.disk.fault

        def choose(low: int, high: int) -> int:
            if loss_chance == 0.0:
                return high - 1
            return low if self._random.random() < loss_chance else self._random.randrange(low, high)

        self.disk = self.disk.after_crash(choose)
        self.disk.capacity_bytes, self.disk.fault = capacity_bytes, fault

    def call_core(self, change: Callable[[RaftNode], object]) -> None:
        """Call a method of the Raft core that changes the members or the leader. Raises ValueError, ChangeRefused, NotLeader."""
        runtime = self.running.runtime
        try:
            change(runtime.node)
        finally:
            runtime.loop.wake()

    # --- random durations ------------------------------------------------------------------------

    def _disk_latency(self) -> float:
        return self._random.uniform(*self.disk_seconds)

    def _is_immediate_save(self) -> bool:
        share = self.world.shape.immediate_saves_share
        return share > 0.0 and self._random.random() < share


# --- what a node announces --------------------------------------------------------------------------


class ObservedStateMachine:
    """The state machine of a node. It announces each command with its result."""

    def __init__(self, node: SimulatedNode, inner: StateMachine) -> None:
        self.inner = inner
        self._node = node

    def apply(self, index: int, command: bytes) -> Any:
        result = self.inner.apply(index, command)
        self._node.world.announce(Observer.applied, self._node, index, command, result)
        return result

    @property
    def canonical_lines(self) -> Callable[[], Iterable[bytes]] | None:
        return getattr(self.inner, "canonical_lines", None)

    @property
    def check(self) -> Callable[[bytes], int | None] | None:
        return getattr(self.inner, "check", None)

    @property
    def use_feature_level(self) -> Callable[[int], list[str]] | None:
        return getattr(self.inner, "use_feature_level", None)

    def snapshot(self) -> Iterable[bytes]:
        return self.inner.snapshot()

    def restored(self, lines: Iterable[bytes]) -> ObservedStateMachine:
        return ObservedStateMachine(self._node, self.inner.restored(lines))


class ObservedStorage(Storage):
    """The storage of a node. It announces what a start has found, and what is durable."""

    def __init__(self, node: SimulatedNode) -> None:
        shape = node.world.shape
        super().__init__(node.disk, node.disk.root, node.world.cluster_id, shape.segment_bytes, shape.padding_bytes)
        self._node = node
        self._announce = node.world.announce

    def recover(self) -> Recovered:
        recovered = super().recover()
        self._announce(Observer.recovered, self._node, recovered)
        return recovered

    def save(self, save: Save) -> None:
        self._announce(Observer.saving, self._node, save)
        super().save(save)
        self._announce(Observer.saved, self._node, save)

    def write_snapshot(self, snapshot: Snapshot, lines: Iterable[bytes]) -> None:
        super().write_snapshot(snapshot, lines)
        self._announce(Observer.snapshot_written, self._node, snapshot)

    def compact(self, first_index: int) -> None:
        files_count = len(self._opened()._segments)
        super().compact(first_index)
        self._announce(Observer.log_shortened, self._node, files_count - len(self._opened()._segments))


class ObservedTransport(SimulatedTransport):
    """The transport of a process: what arrives while the process is paused or busy waits until it continues."""

    def __init__(self, node: SimulatedNode, identity: PeerIdentity, process: Process) -> None:
        super().__init__(node.world.network, identity, node.address)
        self._node = node
        self._process = process

    def _send(self, envelope: Envelope | ChunkEnvelope) -> None:
        self._node.world.announce(Observer.message_sent, self._node, envelope)
        super()._send(envelope)

    def receive(self, envelope: Envelope | ChunkEnvelope) -> None:
        if self._process.is_unresponsive:
            self._process.callLater(0, self.receive, envelope)
            return
        self._process.take_part()
        self._node.world.trace.message_delivered(envelope)
        self._node.world.announce(Observer.message_received, self._node, envelope)
        super().receive(envelope)

    def receive_part(self, sender: str) -> None:
        if self._process.is_unresponsive:
            self._process.callLater(0, self.receive_part, sender)
            return
        self._process.take_part()
        self._node.world.announce(Observer.part_received, self._node)
        super().receive_part(sender)

    def receive_request(self, sender: str, request: PeerRequest[Any]) -> Deferred[Any]:
        if not self._process.is_unresponsive:
            self._process.take_part()
            return super().receive_request(sender, request)
        response: Deferred[Any] = Deferred()
        self._process.callLater(0, lambda: self.receive_request(sender, request).addBoth(response.callback))
        return response

    def call(self, to: str, request: PeerRequest[Any]) -> Deferred[Any]:
        return self._in_process(super().call(to, request))

    def dial_back(self, address: str) -> Deferred[PeerIdentity]:
        return self._in_process(super().dial_back(address))

    def _in_process(self, response: Deferred[Any]) -> Deferred[Any]:
        """Return a Deferred that fires in an event of the process, so not while it is paused."""
        received: Deferred[Any] = Deferred(lambda _: response.cancel())

        def receive(result: Any) -> None:
            if not received.called:
                received.callback(result)

        def respond(result: Any) -> None:
            if not self._process.is_dead:
                self._process.callLater(0, receive, result)

        response.addBoth(respond)
        return received


def power_cut_after(operations_count: int) -> Fault:
    """Return a fault that raises PowerCut after so many disk operations."""
    left = operations_count

    def fault(operation: str, path: str) -> None:
        nonlocal left
        if left == 0:
            raise PowerCut(f"{operation} {path}")
        left -= 1

    return fault


def cut_before_sync(syncs_count: int) -> Fault:
    """Return a fault that allows so many syncs of files or directories, and raises PowerCut before the next one."""
    cut = power_cut_after(syncs_count)

    def fault(operation: str, path: str) -> None:
        if operation in ("fdatasync", "fsync", "fsync_directory"):
            cut(operation, path)

    return fault
