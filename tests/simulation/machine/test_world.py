"""The engine of the simulator, without the checks."""

from unittest import TestCase, mock

import pytest

from hraft.simulation.machine.node import Observer
from hraft.simulation.machine.trace import Violation
from hraft.simulation.machine.world import World
from hraft.simulation.machine.world_config import draw_shape

pytestmark = pytest.mark.integration


class WorldTests(TestCase):
    def setUp(self) -> None:
        self.world = World(draw_shape(1, nodes_count=3, kinds=()))
        self.observer = mock.create_autospec(Observer, instance=True)
        self.world.observers.append(self.observer)
        self.world.form()

    def test_observers_are_notified(self) -> None:
        """Each entry is committed once, also after a crash of the leader."""
        leader = self.world.leader()
        assert leader is not None
        leader.crash(loss_chance=1.0)
        self.world.run_until(lambda: self.world.leader() is not None, 30.0, "another node leads")
        leader.start()
        leader.pause()
        leader.resume()
        self.world.run(10.0)
        names = ("started", "crashed", "resuming", "elected", "halted")
        self.assertEqual([4, 1, 1, 2, 0], [getattr(self.observer, name).call_count for name in names])
        self.assertLess(0, self.observer.message_received.call_count)
        indexes = [entry.index for call in self.observer.committed.call_args_list for entry in call.args[1]]
        self.assertEqual([*range(1, self.world.commit_index + 1)], indexes)

    def test_violation_of_an_observer_ends_the_run(self) -> None:
        """It is raised after the event, so that no code of the node can catch it."""
        self.observer.message_sent.side_effect = Violation("no messages", "but there is one")
        with self.assertRaisesRegex(Violation, "no messages"):
            self.world.run(10.0)

    def test_exception_in_an_event_ends_the_run(self) -> None:
        """The violation has its traceback."""
        self.world.clock.schedule(1.0, None, int, ("no number",))
        with self.assertRaisesRegex(Violation, "unhandled exception: (?s:.*)no number"):
            self.world.run(10.0)


def test_the_clock_of_each_node_advances_at_its_rate() -> None:
    """The tests that tolerate clock drift would also pass without any drift."""
    world = World(draw_shape(1, nodes_count=3, kinds=(), clock_rates=(1.0, 2.0, 0.5)))
    world.form()
    clocks = [node.instance.process for node in world.nodes.values()]
    before = {clock: clock.seconds() for clock in clocks}
    world.run(2.0)
    assert [2.0, 4.0, 1.0] == [round(clock.seconds() - before[clock], 6) for clock in clocks]
