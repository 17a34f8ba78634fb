"""Fault injection for the simulation runs that test the nodes.

Each kind of fault is a function that takes the simulated cluster (`world`) and a random number generator that only this kind
uses. The function starts one fault, which ends by itself unless it is a lasting change, such as a wiped disk or a removed member.
`FaultInjector` calls these functions repeatedly at random times, and ends all remaining faults at the end of the run.
"""

import errno
from collections.abc import Callable, Mapping
from contextlib import suppress
from random import Random

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from hraft.errors import ChangeRefused, NodeRemoved, NotLeader, OutcomeUnknown, PeerUnreachable, WrongPeer
from hraft.node.environment import Conditions
from hraft.peers.interface import ChangeOutcome, MemberChange
from hraft.raft.node import RaftNode
from hraft.raft.quorum import is_majority, majority_count
from hraft.raft.types import Role, Save
from hraft.simulation.checks.checked_world import CheckedWorld
from hraft.simulation.checks.disk_check import without_files
from hraft.simulation.machine.disk import PowerCut
from hraft.simulation.machine.network import Faults, Link, links_between
from hraft.simulation.machine.node import SimulatedNode, cut_before_sync, power_cut_after
from hraft.simulation.machine.trace import Violation
from hraft.simulation.machine.world import Joiner
from hraft.simulation.machine.world_config import FAULT_KINDS, NODES_COUNT_LIMIT
from hraft.storage.storage import Storage

# --- network --------------------------------------------------------------------------------------

_FLAP_SECONDS = 0.2
#: The kinds of faults that can close connections. Each of them also enables `reset_connections`.
_CLOSING_KINDS = frozenset(("partition", "partial_partition", "flapping"))
#: The mean time between two calls of `reset_connections`.
_RESET_INTERVAL_SECONDS = 20.0


def partition(world: CheckedWorld, random: Random) -> None:
    """Split the nodes into two groups. The leader is often in the smaller one."""
    names = list(world.nodes)
    random.shuffle(names)
    leader = world.leader()
    if leader is not None and random.random() < 0.5:
        names.remove(leader.node_id)
        names.insert(0, leader.node_id)
    count = random.randint(1, max(1, len(names) // 2))
    _cut(world, random, links_between(names[:count], names[count:]), f"partition of {', '.join(names[:count])}")


def isolate(world: CheckedWorld, alone: str, seconds: float) -> None:
    """Cut all links of one node, in both directions."""
    links = links_between([alone], [name for name in world.nodes if name != alone])
    _cut_for(world, links, f"{alone} is isolated", seconds)


def one_way_partition(world: CheckedWorld, random: Random) -> None:
    """Cut either all outgoing or all incoming links of one node, which is often the leader."""
    names = list(world.nodes)
    leader = world.leader()
    alone = leader.node_id if leader is not None and random.random() < 0.5 else random.choice(names)
    others = [name for name in names if name != alone]
    if random.random() < 0.5:
        _cut(world, random, [(other, alone) for other in others], f"{alone} cannot receive")
    else:
        _cut(world, random, [(alone, other) for other in others], f"{alone} cannot send")


def partial_partition(world: CheckedWorld, random: Random) -> None:
    """Cut the links between some pairs of nodes, in one of three patterns. Fewer than four nodes always get "pair".

    - pair: two nodes cannot reach each other.
    - bridge: two groups cannot reach each other, but one further node reaches both groups.
    - ring: the nodes form a ring, in which each node reaches only its two neighbours.
    """
    names = list(world.nodes)
    random.shuffle(names)
    kind = random.choice(("pair", "bridge", "ring"))
    if kind == "pair" or len(names) < 4:
        links = links_between(names[:1], names[1:2])
    elif kind == "bridge":
        half = (len(names) - 1) // 2
        links = links_between(names[1 : 1 + half], names[1 + half :])
    else:
        places = range(len(names))
        far = [(a, b) for a in places for b in places if a < b and min(b - a, len(names) - b + a) > 1]
        links = [link for a, b in far for link in links_between([names[a]], [names[b]])]
    _cut(world, random, links, f"{kind} of {', '.join(names)}")


def flapping(world: CheckedWorld, random: Random, may_close: bool = True) -> None:
    """Cut and restore the links of one node several times a second. Often that node is the leader, whose connections close."""
    leader = world.leader() if may_close and random.random() < 0.5 else None
    alone = random.choice(list(world.nodes)) if leader is None else leader.node_id
    links = links_between([alone], [name for name in world.nodes if name != alone])
    end = world.clock.now + random.uniform(1.0, 10.0)
    world.trace.record("the links of %s flap", alone)

    def down() -> None:
        if world.clock.now < end:
            world.network.cut_links(links)
            if leader is not None:
                world.network.close_connections(links)
            world.clock.schedule(_FLAP_SECONDS, None, up)

    def up() -> None:
        world.network.restore_links(links)
        world.clock.schedule(_FLAP_SECONDS, None, down)

    down()


def reset_connections(world: CheckedWorld, random: Random) -> None:
    """Close all connections of the leader for a few ticks, as the restart of a proxy does.

    The leader seems to have crashed. But it still serves lease reads, so the followers must not vote yet.
    """
    leader = world.leader()
    if leader is None:
        return
    links = links_between([leader.node_id], [name for name in world.nodes if name != leader.node_id])
    # Leave out the links that another fault has cut, because the end of this fault would restore them early.
    links = [link for link in links if not world.network.is_cut(*link)]
    if links:
        seconds = world.shape.timing.tick_seconds * random.uniform(1.0, 4.0)
        _cut_for(world, links, f"reset of the connections of {leader.node_id}", seconds)
        world.network.close_connections(links)


def failing_links(world: CheckedWorld, random: Random) -> None:
    """Cut the links of the leader one by one.

    The first voter that loses its link may start an election while the other voters still receive the leader's heartbeats.
    """
    leader = world.leader()
    if leader is None:
        return
    others = [name for name in world.nodes if name != leader.node_id]
    random.shuffle(others)
    world.trace.record("%s loses its links one by one", leader.node_id)
    links = links_between([leader.node_id], others)
    delay_seconds = 0.0
    for number in range(0, len(links), 2):
        world.clock.schedule(delay_seconds, None, world.network.cut_links, (links[number : number + 2],))
        delay_seconds += world.shape.election_timeout_seconds * random.uniform(0.5, 3.0)
    world.clock.schedule(delay_seconds, None, _restore, (world, links, f"the links of {leader.node_id}"))


def swizzle(world: CheckedWorld, random: Random) -> None:
    """Block the links of some nodes, one node at a time, and then unblock them in a different order.

    A blocked ("clogged") link holds its messages back until it is unblocked, and loses none.
    """
    names = list(world.nodes)
    subset = random.sample(names, random.randint(1, len(names)))
    world.trace.record("%s are clogged one by one", ", ".join(subset))
    delay_seconds = 0.0
    for name in subset:
        delay_seconds += random.uniform(0.0, 1.0)
        world.clock.schedule(delay_seconds, None, _change_links, (world, name, world.network.clog))
    random.shuffle(subset)
    for name in subset:
        delay_seconds += random.uniform(0.0, 1.0)
        world.clock.schedule(delay_seconds, None, _change_links, (world, name, world.network.unclog))


def slow_links(world: CheckedWorld, random: Random) -> None:
    """Delay all messages to one node by a gradually increasing time.

    The node receives increasingly stale messages, but they keep arriving without a pause.
    """
    name = random.choice(list(world.nodes))
    world.trace.record("the links to %s become slow", name)
    steps_count, step_seconds = random.randint(5, 30), world.shape.election_timeout_seconds / 4
    for step in range(1, steps_count + 1):
        for other in world.nodes:
            delay_seconds = step % steps_count * step_seconds / 2
            world.clock.schedule(step * step_seconds, None, world.network.delay, ((other, name), delay_seconds))


def narrow_links(world: CheckedWorld, random: Random) -> None:
    """Throttle the links of one node, so that sending a large entry or a snapshot chunk can take many election timeouts."""
    name = random.choice(list(world.nodes))
    links = links_between([name], [other for other in world.nodes if other != name])
    bytes_per_second = random.choice((4_000, 16_000, 64_000))
    world.trace.record("the links of %s carry %s bytes per second", name, bytes_per_second)
    world.network.narrow(links, bytes_per_second)
    world.clock.schedule(random.uniform(2.0, 20.0), None, world.network.widen, (links,))


def _change_links(world: CheckedWorld, name: str, change: Callable[[Link], None]) -> None:
    for link in links_between([name], [other for other in world.nodes if other != name]):
        change(link)


def _cut(world: CheckedWorld, random: Random, links: list[Link], what: str) -> None:
    _cut_for(world, links, what, random.choice((0.5, 2.0, 10.0)) * random.uniform(0.5, 2.0))
    if random.random() < 0.5:
        world.trace.record("connections closed: %s", what)
        world.network.close_connections(links)


def _cut_for(world: CheckedWorld, links: list[Link], what: str, seconds: float) -> None:
    world.trace.record("cut: %s", what)
    world.network.cut_links(links)
    world.clock.schedule(seconds, None, _restore, (world, links, what))


def _restore(world: CheckedWorld, links: list[Link], what: str) -> None:
    world.trace.record("mended: %s", what)
    world.network.restore_links(links)


# --- processes ------------------------------------------------------------------------------------

_PAUSED_ISOLATED_SHARE = 0.5
#: The kinds of faults that also enable `depose_leader_with_follower`, and the mean time between two calls of that function.
_DEPOSING_KINDS = frozenset(("partition", "pause", "pause_quorum"))
_DEPOSING_INTERVAL_SECONDS = 20.0
_START_CUT_SHARE = 0.15
_OPERATIONS_OF_A_START_COUNT = 30
_SYNCS_OF_A_FIRST_START_COUNT = 4


def crash(world: CheckedWorld, random: Random) -> None:
    """Kill one node, or cut the power of its machine."""
    up = world.up()
    if up:
        crash_node(world, random, random.choice(up))


def crash_leader(world: CheckedWorld, random: Random) -> None:
    leader = world.leader()
    if leader is not None:
        crash_node(world, random, leader)


def crash_after_save(world: CheckedWorld, random: Random) -> None:
    """Crash the next node that saves a vote, immediately after the save.

    Sometimes the crash follows the next save of any kind instead. A node that has saved a vote must not vote for another
    candidate in the same term after its restart.
    """
    wants_vote = random.random() < 0.7

    def fault(node: SimulatedNode, save: Save) -> None:
        if node.is_up:
            before = node.state.persistence.persisted_hard_state
            if not wants_vote or (save.hard_state != before and save.hard_state.voted_for is not None):
                world.pending_faults.after_save = None
                world.clock.schedule(0.0, None, crash_node, (world, random, node))

    world.pending_faults.after_save = fault


def crash_new_leader(world: CheckedWorld, random: Random) -> None:
    """Crash or isolate the next leader within 0.1 seconds of its election, often before it has replicated its first entries.

    This tests the rule that only entries of the current term are committed by counting replicas (Figure 8 of the Raft paper).
    """

    def crash_or_isolate(node: SimulatedNode) -> None:
        fault = crash_node if random.random() < 0.6 else _isolate
        world.clock.schedule(random.choice((0.001, 0.01, 0.1)) * random.random(), None, fault, (world, random, node))

    world.pending_faults.after_election = crash_or_isolate


def crash_after_answer(world: CheckedWorld, random: Random) -> None:
    """Crash or isolate the leader just after the next acknowledged write, when followers may still lack the commit index."""

    def crash_or_isolate(node: SimulatedNode) -> None:
        world.clock.schedule(0.0, None, crash_node if random.random() < 0.6 else _isolate, (world, random, node))

    world.pending_faults.after_acknowledgement = crash_or_isolate


def _isolate(world: CheckedWorld, random: Random, node: SimulatedNode) -> None:
    isolate(world, node.node_id, random.choice((1.0, 10.0)) * random.random())


def power_cut(world: CheckedWorld, random: Random) -> None:
    """Cut the power of all machines at once, and restart them one by one in random order."""
    nodes = world.up()
    world.marks.hit("all machines lost power at once")
    for node in nodes:
        node.crash(world.shape.loss_chance)
    random.shuffle(nodes)
    for node in nodes:
        world.clock.schedule(random.uniform(0.1, 3.0), None, start, (world, random, node))


def pause(world: CheckedWorld, random: Random) -> None:
    """Pause one node, often the leader, as SIGSTOP or the migration of a virtual machine does."""
    leader = world.leader()
    up = world.up()
    if up:
        node = leader if leader is not None and random.random() < 0.5 else random.choice(up)
        seconds = _pause(world, random, [node])
        if random.random() < _PAUSED_ISOLATED_SHARE:
            # Isolate the node, usually until a while after it resumes. A paused leader then does not notice that a new leader was
            # elected. Even so, it must not return stale data for a linearizable read.
            isolate(world, node.node_id, seconds + random.uniform(0.1, 2.0))


def depose_leader_with_follower(world: CheckedWorld, random: Random) -> None:
    """Pause the leader and one follower while the other voters elect a new leader, and resume the two behind a partition.

    Both nodes are then still in the old term, and the workload sends a read to each node that resumes. Without the pause, the
    leader would step down before the election. The other voters must be a majority, so this needs five voters or a learner.
    """
    leader, voters = world.leader(), world.configuration.voters
    if leader is None:
        return
    followers = [
        node
        for node in world.members()
        if node.is_up and node is not leader and is_majority(voters.keys() - {leader.node_id, node.node_id}, voters)
    ]
    if not followers:
        return
    follower = random.choice(followers)

    def resume() -> None:
        successor = world.leader()
        has_follower = leader.is_up and follower.is_up and leader.role is Role.LEADER and follower.state.term == leader.state.term
        if has_follower and successor is not None and successor.state.term > leader.state.term:
            world.marks.hit("a deposed leader still had a follower")
        leader.resume()
        follower.resume()

    timeout_seconds = world.shape.election_timeout_seconds
    pause_seconds = timeout_seconds * random.uniform(3.0, 5.0)
    pair = [leader.node_id, follower.node_id]
    links = links_between(pair, [name for name in world.nodes if name not in pair])
    _cut_for(world, links, f"partition of {', '.join(pair)}", pause_seconds + timeout_seconds)
    leader.pause()
    follower.pause()
    world.clock.schedule(pause_seconds, None, resume)


def pause_quorum(world: CheckedWorld, random: Random) -> None:
    up = world.up()
    _pause(world, random, random.sample(up, min(len(up), majority_count(len(world.nodes)))))


def pause_all(world: CheckedWorld, random: Random) -> None:
    world.marks.hit("all nodes were paused")
    _pause(world, random, world.up())


def crash_node(world: CheckedWorld, random: Random, node: SimulatedNode) -> None:
    node.crash(world.shape.loss_chance if random.random() < 0.7 else 0.0)
    down_seconds = random.choice((0.1, 1.0, 10.0)) * random.uniform(0.5, 2.0)
    world.clock.schedule(down_seconds, None, start, (world, random, node))


def start(world: CheckedWorld, random: Random, node: SimulatedNode) -> None:
    """Start a node, and retry until it starts. Sometimes inject a power failure during the startup."""
    if node.is_up:
        return
    has_power_cut = random.random() < _START_CUT_SHARE and node.disk.fault is None
    if has_power_cut:
        node.disk.fault = power_cut_after(random.randrange(_OPERATIONS_OF_A_START_COUNT))
    is_started = node.start()
    node.disk.fault = None
    if not is_started:
        if has_power_cut:
            world.marks.hit("the power failed during a start")
        world.clock.schedule(random.uniform(0.2, 2.0), None, start, (world, random, node))


def kill_first_start(node: SimulatedNode) -> None:
    """Open the storage of a new node, and simulate a kill just before a randomly chosen fsync.

    The next start then finds files and directories that exist, but are not durable yet. `SimulatedNode.crash` cannot produce this
    state, because it makes all surviving data durable.

    In a run without faults, this function does nothing.
    """
    world, disk = node.world, node.disk
    if not world.shape.faults:
        return
    syncs_count = world.stream(f"first start/{node.node_id}").randrange(_SYNCS_OF_A_FIRST_START_COUNT)
    world.trace.record("the first start of %s is killed after %s syncs", node.node_id, syncs_count)
    disk.fault = cut_before_sync(syncs_count)
    with suppress(PowerCut):
        Storage(disk, disk.root, world.cluster_id).recover()
    disk.fault = None


def _pause(world: CheckedWorld, random: Random, nodes: list[SimulatedNode]) -> float:
    seconds = world.shape.election_timeout_seconds * random.choice((0.5, 4.0, 8.0)) * random.uniform(0.5, 2.0)
    for node in nodes:
        if node.is_up:
            node.pause()
            world.clock.schedule(seconds * random.uniform(0.9, 1.1), None, node.resume)
    return seconds


def slow_jobs(world: CheckedWorld, limit_seconds: float) -> None:
    """Give each background job, such as writing or loading a snapshot, a random computing time of up to `limit_seconds`."""

    def draw(random: Random) -> float:
        seconds = random.uniform(0.0, limit_seconds) if limit_seconds else 0.0
        if seconds > world.shape.election_timeout_seconds:
            world.marks.hit("a background job took longer than an election timeout")
        return seconds

    world.job_seconds = draw


# --- disks ----------------------------------------------------------------------------------------

_FAILING_OPERATIONS = ("write", "fdatasync", "fsync", "fsync_directory", "create", "rename")
#: The maximum free space on a disk that is almost full.
_FREE_BYTES = 2_000


def slow_disk(world: CheckedWorld, random: Random) -> None:
    """Slow down one disk for a while: its latency is at least 20 ms, and at most 100 or 500 ms."""
    node = random.choice(list(world.nodes.values()))
    node.disk_seconds = (0.02, random.choice((0.1, 0.5)))
    world.trace.record("the disk of %s is slow", node.node_id)
    world.clock.schedule(random.uniform(1.0, 15.0), None, setattr, (node, "disk_seconds", world.shape.disk_seconds))


def stalled_disk(world: CheckedWorld, random: Random) -> None:
    """Make one disk, often the leader's, hang for a random time that can last many election timeouts."""
    leader = world.leader()
    node = leader if leader is not None and random.random() < 0.5 else random.choice(list(world.nodes.values()))
    node.stall_disk()
    world.trace.record("the disk of %s hangs", node.node_id)
    seconds = world.shape.election_timeout_seconds * random.choice((0.5, 3.0, 10.0)) * random.uniform(0.5, 2.0)
    world.clock.schedule(seconds, None, _unstall, (world, node))


def _unstall(world: CheckedWorld, node: SimulatedNode) -> None:
    world.trace.record("the disk of %s continues", node.node_id)
    node.unstall_disk()


def failing_disk(world: CheckedWorld, random: Random) -> None:
    """Make one upcoming disk operation of a node, such as a write or an fsync, fail. The node must then stop at once."""
    up = [node for node in world.up() if node.disk.fault is None]
    if not up:
        return
    node = random.choice(up)
    operation_to_fail = random.choice(_FAILING_OPERATIONS)

    def fault(operation: str, path: str) -> None:
        if operation == operation_to_fail:
            # Look up `node.disk` only now, because a crash in the meantime replaces the node's `SimulatedDisk`.
            node.disk.fault = None
            node.disk.has_failed = True
            world.trace.record("%s of the disk of %s fails", operation, node.node_id)
            raise OSError(errno.EIO, "the simulated disk failed", path)

    node.disk.fault = fault


def full_disk(world: CheckedWorld, random: Random) -> None:
    """Leave one disk with almost no free space for a while, so that appending to the log or writing a snapshot can fail."""
    node = random.choice(list(world.nodes.values()))
    if node.disk.capacity_bytes is not None:
        return
    used_bytes = sum(map(len, node.disk.contents().values()))
    node.disk.capacity_bytes = used_bytes + random.randint(0, _FREE_BYTES)
    world.trace.record("the disk of %s is full", node.node_id)
    world.clock.schedule(random.choice((2.0, 10.0)) * random.uniform(0.5, 2.0), None, _end_full_disk, (world, node))


def _end_full_disk(world: CheckedWorld, node: SimulatedNode) -> None:
    if node.is_disk_full:
        world.marks.hit("a disk was full")
        world.marks.hit("a full disk had free space again")
    world.trace.record("the disk of %s has free space again", node.node_id)
    node.disk.capacity_bytes = None


def missing_files(world: CheckedWorld, random: Random) -> None:
    """Remove one log segment, or all log segments, from the disk of a node.

    If the node is running, it must stop. If the node is stopped, it must refuse to start, unless it still has all its data
    without these files. After the node has stopped or has refused to start, it gets the files back.
    """
    up = [node for node in world.up() if not node.disk.has_failed]
    if not up:
        return
    node, is_running = random.choice(up), random.random() < 0.5
    if not is_running:
        crash_node(world, random, node)
    segments = [path for path in node.disk.contents() if "/log/" in path and path.endswith(".jsonl")]
    if not segments:
        return
    missing = random.choice((segments[:1], segments[-1:], [random.choice(segments)], segments))
    world.trace.record("the disk of %s lacks %s", node.node_id, ", ".join(missing))
    if is_running:
        node.disk.has_failed = True
        for path in missing:
            node.disk.move_away(path)
    elif (accepted := without_files(node.disk, missing, world.cluster_id)) is not None:
        node.disk = accepted
    else:
        world.marks.hit("a start refused a disk with missing files")


def wipe(world: CheckedWorld, random: Random) -> None:
    """Restart a voter with an empty disk under its old id. The cluster must reject this node.

    This fault happens at most once in a run. It also requires that the other voters form a majority, because otherwise data would
    be lost.
    """
    if any(node.is_wiped for node in world.nodes.values()) or not _can_lose_voter(world):
        return
    up = [node for node in world.up() if node.node_id in world.configuration.voters]
    if not up:
        return
    node = random.choice(up)
    node.crash(world.shape.loss_chance)
    node.wipe()
    node.start()
    world.marks.hit("a node with a wiped disk restarted with its old id")
    world.join(node)


def _can_lose_voter(world: CheckedWorld) -> bool:
    """Return whether there are at least three voters, all members are up, and no membership change is in progress."""
    if len(world.configuration.voters) < 3 or world.pending_faults.member_change_ends_at > world.clock.now:
        return False
    return all(
        node.is_up and (node.state.configuration == world.configuration or not world.configuration.is_member(node.node_id))
        for node in world.nodes.values()
        if world.configuration.is_member(node.node_id)
    )


# --- members and leaders --------------------------------------------------------------------------

#: The simulation assumes that the removal of a member is committed within this time after its request, or never.
CHANGE_SECONDS = 15.0
#: The probability that the leader is isolated after it was asked to remove a member.
_ISOLATED_SHARE = 0.4
#: The probability that all running members get new addresses at once, if the members do not exchange their addresses.
_ALL_MOVE_SHARE = 0.3
#: The probability that members exchange their addresses with each other instead of getting new addresses.
_EXCHANGE_SHARE = 0.4
#: A moved member that finds no leader reports its address through another member after this many searches.
_SEARCHES_PER_REPORT_COUNT = 3
#: The probability that a second removal is requested before the first is committed. The leader must allow only one membership
#: change at a time.
_TWICE_SHARE = 0.3


def join(world: CheckedWorld, random: Random) -> None:
    """Start a new node that joins the cluster."""
    if len(world.nodes) >= NODES_COUNT_LIMIT:
        return
    world.pending_faults.member_change_ends_at = float("inf")
    node = world.add_node()
    node.start()
    world.trace.record("%s sends a request to join", node.node_id)
    world.join(node)
    world.marks.hit("a node joined under faults")


def new_addresses(world: CheckedWorld, random: Random) -> None:
    """Crash some members and restart them at other addresses.

    Either one member or all running members get new addresses, or several members exchange their addresses.
    """
    members = [node for node in world.members() if node.is_up]
    if not members:
        return
    # Treat a membership change as in progress for the rest of the run, which disables the `wipe` fault. There is no time limit
    # for committing the new address of a leader.
    world.pending_faults.member_change_ends_at = float("inf")
    exchange = random.random() < _EXCHANGE_SHARE and len(members) > 1
    if exchange:
        moving = random.sample(members, random.randint(2, len(members)))
    else:
        moving = members if random.random() < _ALL_MOVE_SHARE else [random.choice(members)]
    for node in moving:
        node.crash(world.shape.loss_chance)
    addresses = [node.address for node in moving]
    for number, node in enumerate(moving):
        node.change_address(addresses[number - 1] if exchange else None)
        node.start_later(random.uniform(0.1, 2.0))
        _AddressChange(world, node).start()
    if exchange:
        world.marks.hit("members exchanged their addresses")
        return
    have_all_moved = len(moving) == len(world.configuration.members)
    world.marks.hit("all members got new addresses" if have_all_moved else "a member got a new address")


class _AddressChange:
    """Reports the new address of a member to the cluster, as `hraft.server.cluster.join` does."""

    def __init__(self, world: CheckedWorld, node: SimulatedNode) -> None:
        self._world = world
        self._node = node
        self._address = node.address
        self._random = world.stream(f"moved/{node.address}")
        self._joiner: Joiner | None = None
        self._searches_count = 0

    def start(self) -> None:
        """Check about once a second whether the configuration has the node's new address, and report the address if not.

        The checks stop when the node changes its address again, or is no longer a member.
        """
        world, node = self._world, self._node
        known = world.configuration.members.get(node.node_id)
        if known is None or node.address != self._address:
            return
        world.clock.schedule(self._random.uniform(0.5, 1.5), None, self.start)
        if known != self._address and node.instance is not None:
            node.instance.process.callLater(0, self._report)

    def _report(self) -> None:
        service = self._node.service
        if service.has_empty_log:
            # The node joins like a new node. With an empty log it has no addresses of other members, and the other members have
            # only its old address.
            if self._joiner is None or self._joiner.is_over:
                self._joiner = self._world.join(self._node)
            return
        if service.leader() is None:
            target = self._random.choice(self._world.members())
            if target.is_up and target is not self._node:
                service.suggest_address(target.node_id, target.address)
                self._searches_count += 1
                if self._searches_count % _SEARCHES_PER_REPORT_COUNT == 0:
                    target.running.process.callLater(0, self._report_through, target)
            return
        self._report_through(self._node)

    def _report_through(self, member: SimulatedNode) -> None:
        service = member.service
        if service.leader() is None:
            return
        service.join(self._node.node_id, self._address, False).addErrback(self._failed).addErrback(self._world.report_failure)

    def _failed(self, failure: Failure) -> None:
        failure.trap(ChangeRefused, NodeRemoved, NotLeader, PeerUnreachable, WrongPeer)
        self._world.marks.request_failed(failure.value)


def remove(world: CheckedWorld, random: Random) -> None:
    """Remove a member: the leader itself, another voter, or a learner."""
    configuration = world.configuration
    healthy = [voter for voter in configuration.voters if not world.nodes[voter].is_wiped]
    candidates = [
        node_id
        for node_id in configuration.members
        if world.nodes[node_id].is_wiped or len(healthy) - (node_id in healthy) >= majority_count(len(configuration.voters) - 1)
    ]
    if len(healthy) > 1 and candidates:
        removed = random.choice(candidates)
        if len(configuration.members) % 2:
            _change_by_leader(world, f"remove {removed}", lambda leader: leader.remove(removed))
        else:
            _change_by_member(world, MemberChange.REMOVE, removed)
        leader = world.leader()
        if leader is not None and random.random() < _ISOLATED_SHARE:
            # Isolate the leader, so that the removal may end up only in the leader's own log, and then be rolled back.
            isolate(world, leader.node_id, random.choice((1.0, 10.0)) * random.uniform(0.5, 2.0))
        if random.random() < _TWICE_SHARE:
            other = random.choice(candidates)
            _change_by_leader(world, f"remove {other}", lambda leader: leader.remove(other))


def transfer(world: CheckedWorld, random: Random) -> None:
    """Transfer the leadership to a random voter, or let the leader choose the target."""
    voters = list(world.configuration.voters)
    target = random.choice(voters) if voters and random.random() < 0.7 else None
    if len(voters) % 2 == 0:
        _change_by_member(world, MemberChange.TRANSFER, target or "")
        return
    _change_by_leader(world, f"transfer the leadership to {target}", lambda leader: leader.transfer(target))


def transfer_leadership(world: CheckedWorld) -> None:
    """Transfer the leadership to the member that the leader chooses."""
    _change_by_leader(world, "hand over", lambda leader: leader.transfer(None))


def _change_by_member(world: CheckedWorld, change: MemberChange, node_id: str) -> None:
    """Request a removal or a leadership transfer through a running member, as an operator does over HTTP.

    The member forwards the request unless it is the leader itself, and responds when the change is complete.
    """
    member = next((member for member in world.members() if member.is_up), None)
    if member is None or member.instance is None:
        return
    world.trace.record("%s is asked over HTTP to %s %s", member.node_id, change.value, node_id)
    world.pending_faults.member_change_ends_at = max(world.pending_faults.member_change_ends_at, world.clock.now + CHANGE_SECONDS)
    service = member.service

    def done(outcome: ChangeOutcome) -> None:
        if change is MemberChange.REMOVE:
            # Check in a separate simulator event, because the simulator records a commit only after the current event.
            world.clock.schedule(0.0, None, check_committed)

    def check_committed() -> None:
        if node_id not in world.configuration.removed:
            raise Violation("a successful removal is committed", f"{member.node_id} reports that {node_id} is removed")

    def failed(failure: Failure) -> None:
        failure.trap(ChangeRefused, NotLeader, NodeRemoved, OutcomeUnknown, PeerUnreachable)
        world.marks.request_failed(failure.value)

    def send() -> None:
        service.change_member(change, node_id).addCallbacks(done, failed).addErrback(world.report_failure)

    member.instance.process.callLater(0, send)


def _change_by_leader(world: CheckedWorld, what: str, change: Callable[[RaftNode], object]) -> None:
    """Call `change` with the leader's `RaftNode`, if there is a leader. `what` describes the change in the trace."""
    leader = world.leader()
    if leader is None or leader.instance is None:
        return
    world.trace.record("%s is asked to %s", leader.node_id, what)
    world.pending_faults.member_change_ends_at = max(world.pending_faults.member_change_ends_at, world.clock.now + CHANGE_SECONDS)

    def send() -> None:
        try:
            leader.call_core(change)
        except (ChangeRefused, NotLeader) as error:
            world.marks.request_failed(error)

    leader.instance.process.callLater(0, send)


# --- snapshots ------------------------------------------------------------------------------------

#: The longest time for which a follower is isolated to make it fall so far behind that it needs a snapshot.
_ISOLATION_SECONDS = 30.0
_TRANSFER_SECONDS = 10.0


def overlapping_snapshots(world: CheckedWorld, random: Random) -> None:
    """Make a follower fall behind twice, so that it receives a second snapshot while it is still loading the first."""
    followers = [node for node in world.up() if node.role is Role.FOLLOWER]
    if len(world.configuration.voters) > 2 and followers:
        Deferred.fromCoroutine(_overlap(world, random, random.choice(followers))).addErrback(world.report_failure)


async def _overlap(world: CheckedWorld, random: Random, node: SimulatedNode) -> None:
    instance = node.instance
    if instance is None or not await _isolate_until_compacted(world, node):
        return

    def is_dead() -> bool:
        return node.instance is not instance

    await world.conditions.until(lambda: is_dead() or node.is_loading_snapshot, _TRANSFER_SECONDS)
    if is_dead() or not node.is_loading_snapshot:
        return
    instance.background.stall()
    first_index = node.state.snapshot_index
    if await _isolate_until_compacted(world, node):
        await world.conditions.until(lambda: is_dead() or node.state.snapshot_index > first_index, _TRANSFER_SECONDS)
    # In half of the cases, wait up to a second, so that the second snapshot can become durable. Without this wait, the loading
    # resumes when the second snapshot has arrived but is not durable yet.
    if random.random() < 0.5:
        await world.conditions.until(is_dead, random.uniform(0.0, 1.0))
    if not is_dead() and not node.is_stalled:
        instance.background.resume()


async def _isolate_until_compacted(world: CheckedWorld, node: SimulatedNode) -> bool:
    """Isolate a node until the leader has compacted log entries that the node lacks.

    Return whether the node now needs a snapshot. The result is False after a timeout, or if the node has crashed.
    """
    links = links_between([node.node_id], [name for name in world.nodes if name != node.node_id])
    instance = node.instance

    def is_behind() -> bool:
        leader = world.leader()
        if node.instance is not instance or node.instance is None:
            return True
        return leader is not None and leader is not node and leader.state.log.base.index > node.state.log.last_index

    world.trace.record("%s is left behind", node.node_id)
    world.network.cut_links(links)
    await world.conditions.until(is_behind, _ISOLATION_SECONDS)
    world.network.restore_links(links)
    return instance is not None and node.instance is instance and is_behind()


# --- schedule -------------------------------------------------------------------------------------

#: Maps the name of each kind of fault to the function with the same name in this module.
FAULTS: Mapping[str, Callable[[CheckedWorld, Random], None]] = {kind: globals()[kind] for kind in FAULT_KINDS}

HEALTHY_NETWORK = Faults(delay_seconds=(0.0005, 0.003))


class FaultInjector:
    """Injects the kinds of faults that are configured in `world.shape.faults`, each kind at its own random intervals.

    `reset_connections` is not a kind of its own: it is a part of each kind in `_CLOSING_KINDS`. Likewise,
    `depose_leader_with_follower` is a part of each kind in `_DEPOSING_KINDS`.
    """

    def __init__(self, world: CheckedWorld) -> None:
        self._world = world
        self._is_over = False

    def start(self) -> None:
        self._world.busy_share = self._world.shape.busy_share
        slow_jobs(self._world, self._world.shape.job_seconds)
        for kind, mean_interval_seconds in self._world.shape.faults.items():
            self._repeat(FAULTS[kind], mean_interval_seconds, self._world.stream(f"fault/{kind}"))
        if _CLOSING_KINDS.intersection(self._world.shape.faults):
            self._repeat(reset_connections, _RESET_INTERVAL_SECONDS, self._world.stream("fault/reset_connections"))
        if _DEPOSING_KINDS.intersection(self._world.shape.faults):
            self._repeat(depose_leader_with_follower, _DEPOSING_INTERVAL_SECONDS, self._world.stream("fault/depose_leader"))

    def _repeat(self, fault: Callable[[CheckedWorld, Random], None], mean_interval_seconds: float, random: Random) -> None:
        def inject() -> None:
            if not self._is_over:
                fault(self._world, random)
                self._repeat(fault, mean_interval_seconds, random)

        self._world.clock.schedule(random.expovariate(1 / mean_interval_seconds), None, inject)

    def heal(self) -> None:
        """Inject no more faults, end all current ones, and start the nodes that are down."""
        self._is_over = True
        world = self._world
        faults = world.pending_faults
        faults.after_save = faults.after_election = faults.after_acknowledgement = None
        world.busy_share = 0.0
        slow_jobs(world, 0.0)
        world.conditions = Conditions(world.clock, lambda: False)
        world.network.is_reliable = True
        world.trace.record("all faults are over")
        world.network.faults = HEALTHY_NETWORK
        world.heal()
