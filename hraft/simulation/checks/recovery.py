"""Checks that a cluster recovers after its faults: all members get the same log and state, and no disk has lost data."""

import gc

from hraft.simulation.checks.checked_world import CheckedWorld
from hraft.simulation.checks.disk_check import check_damaged_copies
from hraft.simulation.checks.restore_check import first_difference
from hraft.simulation.machine.node import CLUSTER_ID
from hraft.simulation.machine.trace import Violation

#: How long the members may take to reach the same state after all faults have ended. This includes the time to send snapshots.
SETTLE_SECONDS = 60.0


def settle(world: CheckedWorld) -> None:
    """Move all nodes to one site, and run until the cluster has recovered. Raises `Violation`."""
    # The time limits for catching up assume one site, because a simulated snapshot has hundreds of tiny chunks.
    world.network.distances_seconds = {}
    world.run_until(lambda: is_settled(world), SETTLE_SECONDS, "all members agree")


def check_members(world: CheckedWorld) -> None:
    """Check the states, logs and disks of a settled cluster. Raises `Violation`."""
    _check_equal_states(world)
    _check_logs(world)
    _check_disks(world)
    gc.collect()  # Makes Deferreds log their unhandled errors.
    world.run(0.0)


def is_settled(world: CheckedWorld) -> bool:
    """Return whether the cluster has fully recovered.

    This requires one leader that accepts proposals. All members must follow this leader, and must have applied the whole log.
    """
    leader = world.leader()
    if leader is None or not leader.state.is_configuration_committed or leader.state.configuration.learners:
        return False
    if leader.state.leadership is None or leader.state.leadership.transfer is not None:
        return False
    last_index = leader.state.log.last_index
    return all(
        node.is_up
        and node.state.leader_id == leader.node_id
        and node.state.term == leader.state.term
        and node.service.status().applied_index == last_index
        and not node.is_disk_full
        for node in world.members()
    )


def _check_equal_states(world: CheckedWorld) -> None:
    """Check that all members have the same state, and would write the same snapshot."""
    states = {node.node_id: list(node.state_machine.snapshot()) for node in world.members()}
    first = next(iter(states))
    for node_id, state in states.items():
        if difference := first_difference(state, states[first]):
            raise Violation("equal states", f"the snapshot of {node_id} differs from that of {first}: {difference}")


def _check_logs(world: CheckedWorld) -> None:
    """Check that every member has the committed log, from its first entry on."""
    for node in world.members():
        log = node.state.log
        if log.last_index != world.commit_index:
            raise Violation("equal logs", f"{node.node_id} ends at {log.last_index}, the committed log at {world.commit_index}")
        for entry in log.between(log.first_index, log.last_index):
            if entry != world.committed_log.entries[entry.index - 1]:
                raise Violation(
                    "equal logs", f"{node.node_id} has {entry}, committed is {world.committed_log.entries[entry.index - 1]}"
                )


def _check_disks(world: CheckedWorld) -> None:
    """Check each disk in two situations: after a power cut that loses all unsynced data, and with damaged files."""
    random = world.stream("damage")
    for node in world.nodes.values():
        if node.disk.has_failed and node.instance is not None and node.service.removal is not None:
            # The disk belongs to a node that was removed from the cluster, and may have failed in a background job. A removed
            # node writes nothing more, so it is allowed to keep running after a disk failure.
            continue
        if node.disk.has_failed:
            raise Violation("a node continued after a disk failure", node.describe())
        world.disks.check_after_power_cut(node)
        check_damaged_copies(node.disk, CLUSTER_ID, random)
