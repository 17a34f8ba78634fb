"""Faults leave the state that they are meant to test."""

import pytest

from hraft.simulation.checks.checked_world import CheckedWorld
from hraft.simulation.machine.world_config import draw_shape
from tests.worlds.nodes.faults import kill_first_start

pytestmark = pytest.mark.integration


def test_a_killed_first_start_can_leave_a_file_that_is_not_durable() -> None:
    world = CheckedWorld(draw_shape(0, faults={"crash": 10.0}))
    lost_names = set()
    for _ in range(20):
        node = world.add_node()
        kill_first_start(node)
        durable = node.disk.after_crash(lambda low, high: low).contents()
        lost_names.update(path.rpartition("/")[2] for path in node.disk.contents() if path not in durable)
        assert node.start()
    assert "log-end.json" in lost_names


def test_no_first_start_is_killed_in_a_run_without_faults() -> None:
    world = CheckedWorld(draw_shape(0, kinds=()))
    before = world.trace.digest()
    kill_first_start(world.add_node())
    assert before == world.trace.digest()


def test_a_fault_after_an_acknowledgement_runs_once() -> None:
    world = CheckedWorld(draw_shape(0, kinds=()))
    leader = world.add_node()
    victims = []
    world.pending_faults.after_acknowledgement = victims.append
    for _ in range(2):
        world.pending_faults.write_acknowledged(leader)
    assert [leader] == victims
