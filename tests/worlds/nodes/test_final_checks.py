"""A wrong history must be detected at the end of a run."""

from types import SimpleNamespace
from typing import Any
from unittest import TestCase

import pytest

from hraft.kv.commands import Set, encode_command
from hraft.kv.history import Change
from hraft.kv.records import Record
from hraft.kv.results import Written
from hraft.kv.store import KeyValueStore
from hraft.raft.codec import new_entry
from hraft.raft.types import Configuration, EntryKind
from hraft.simulation.checks.checked_world import CheckedWorld
from hraft.simulation.machine.trace import Violation
from hraft.simulation.machine.world_config import draw_shape
from tests.worlds.__main__ import run
from tests.worlds.nodes.final_checks import _check_history
from tests.worlds.nodes.workload import Workload
from tests.worlds.selection import Selection

pytestmark = pytest.mark.integration


class HistoryTests(TestCase):
    def setUp(self) -> None:
        self.world = CheckedWorld(draw_shape(1))
        self.workload = Workload(self.world)
        self.store = KeyValueStore()
        node: Any = SimpleNamespace(node_id="a", is_wiped=False, state_machine=self.store)
        self.world.nodes["a"] = node
        self.world.configuration = Configuration({"a": ""})
        self.log = self.world.committed_log
        for index in (1, 2):
            command = encode_command(Set(b"k", b"%d" % index))
            self.log.commit(new_entry(index, 1, EntryKind.COMMAND, command), 1)
            self.log.applied("a", index, command, self.store.apply(index, command))

    def test_results_of_the_log_are_accepted(self) -> None:
        """A read returns the state after the last entry that was applied."""
        self.workload.reads += [(1, {b"k": Record(b"1", 1, 1, 1)}), (2, {b"k": Record(b"2", 1, 2, 2), b"l": None})]
        self.workload.watcher.changes += self.store.changes_after(0)
        _check_history(self.world, self.workload)

    def test_stale_read_is_detected(self) -> None:
        """It lacks the last entry."""
        self.workload.reads.append((2, {b"k": Record(b"1", 1, 1, 1)}))
        with self.assertRaisesRegex(Violation, "a read matches the replayed log"):
            _check_history(self.world, self.workload)

    def test_wrong_result_is_detected(self) -> None:
        """Also if it is the same on all nodes."""
        self.log._applied[2] = (self.log._applied[2][0], Written(7, 1))
        with self.assertRaisesRegex(Violation, "a result matches the replayed log"):
            _check_history(self.world, self.workload)

    def test_wrong_change_of_a_watch_is_detected(self) -> None:
        """It must be that of the committed command."""
        [change, _] = self.store.changes_after(0)
        [event] = change.events
        wrong = type(event)(b"other", event.record, event.previous, event.revision)
        self.workload.watcher.changes.append(Change(change.revision, (wrong,)))
        with self.assertRaisesRegex(Violation, "a watch delivers the committed changes"):
            _check_history(self.world, self.workload)


def test_an_avoider_that_keeps_leading_is_detected(monkeypatch):
    def avoiders(seed):
        world = CheckedWorld(selection(seed).shape())
        return [world.add_node().avoids_leadership for _ in range(2)]

    def selection(seed):
        return Selection(seed, seconds=1.0, nodes_count=2, kinds=("sites",))

    chosen = selection(next(seed for seed in range(100) if avoiders(seed) == [True, False]))
    assert "" == run(chosen).detail
    monkeypatch.setattr("hraft.raft.avoidance.tick_leader", lambda *arguments: None)
    assert "a voter without --avoid-leadership leads" in run(chosen).detail
