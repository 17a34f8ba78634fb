"""The turns of the loop, and what the runtime does in them, around a scripted Raft node."""

from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraft.node.environment import Observers
from hraft.node.events import EventLog
from hraft.node.runtime import NodeRuntime
from hraft.raft.codec import new_entry
from hraft.raft.types import (
    Configuration,
    EntryKind,
    Envelope,
    HardState,
    Install,
    InstallSnapshot,
    ReadReady,
    Ready,
    Save,
    Snapshot,
    TimeoutNow,
)
from hraft.storage.storage import Recovered
from tests.support.node_clusters import environment_for

SNAPSHOT = Snapshot(9, 1, Configuration())
NOOP = new_entry(1, 1, EntryKind.NOOP)
MESSAGE = Envelope("node0", "node1", TimeoutNow(1))


class ScriptedNode:
    """Returns scripted Readys, and records all calls."""

    decision = ""

    def __init__(self, story: list[Any]) -> None:
        self.story = story
        self.readys: list[Ready] = []
        self.error: Exception | None = None
        self.commit_index = 1

    def step(self, envelope: Envelope) -> None:
        if self.error is not None:
            raise self.error
        self.story.append("step")

    def tick(self) -> None:
        self.story.append("tick")

    def saved(self, number: int) -> None:
        self.story.append(("saved", number))

    def announce_commit(self) -> bool:
        return False

    def ready(self) -> Ready | None:
        self.story.append("ready")
        return self.readys.pop(0) if self.readys else None


class Recorder:
    """Stands for the parts around the loop: every call becomes a line of the story."""

    def __init__(self, story: list[Any], **quiet: bool) -> None:
        self._story = story

    def __getattr__(self, name: str) -> Any:
        def called(*arguments: Any) -> None:
            self._story.append((name, *arguments))

        return called


class Reads:
    """Pending reads, none of which must be forwarded."""

    gathered = ()

    def __init__(self, recorder: Any) -> None:
        self.confirmed = recorder.confirmed


class LoopTests(SynchronousTestCase):
    """Order and rhythm."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.story: list[Any] = []
        self.node: Any = ScriptedNode(self.story)
        self.halted: list[str] = []
        part: Any = Recorder(self.story)
        environment = environment_for(clock=self.clock, transport=part, halt=self.halted.append, choose=min)
        events = EventLog("node0")
        runtime: Any = NodeRuntime(environment, Recovered(), part, bytes, events, Observers(events), part, print, print)
        runtime.node = self.node
        runtime.staleness = runtime.applier = runtime.log_writer = part
        runtime.reads = Reads(part)
        runtime.snapshot_sender = SimpleNamespace(start=part.send_snapshot)
        runtime._after_turn = lambda began_at: None
        runtime.loop._on_tick = self.node.tick
        self.runtime, self.loop = runtime, runtime.loop
        self.log_writer = part

    def turn(self) -> list[Any]:
        """Let the reactor turn once; return what happened."""
        self.story.clear()
        self.clock.advance(0.0)
        return list(self.story)

    def test_all_proposals_of_a_reactor_turn_share_a_turn(self) -> None:
        """Group commit without a timer: what arrives together is saved together."""
        for _ in range(3):
            self.loop.wake()
        self.assertEqual([], self.story)
        self.assertEqual(["ready"], self.turn())
        self.assertEqual([], self.turn())

    def test_messages_that_arrive_together_share_a_turn(self) -> None:
        """The Raft loop runs at once, because scheduling it with a reactor timer would cost as much as running it."""
        self.runtime.receive([MESSAGE] * 3)
        self.assertEqual(["step"] * 3 + ["ready"], self.story)
        self.assertEqual([], self.turn())

    def test_messages_and_proposals_share_a_turn(self) -> None:
        """Else many clients would get a save for each message of a follower."""
        self.loop.wake()
        self.runtime.receive([MESSAGE])
        self.assertEqual(["step"], self.story)
        self.assertEqual(["ready"], self.turn())

    def test_a_turn_sends_then_saves_then_serves_reads(self) -> None:
        """What others are to write leaves first, then this node's own disk begins; the reads come last."""
        save, reads = Save(1, HardState(1)), (ReadReady(1, 1),)
        self.node.readys = [Ready(save, (MESSAGE,), None, (NOOP,), reads)]
        self.loop.wake()
        expected = ["ready", ("send", MESSAGE), ("start", save), ("committed", (NOOP,)), ("confirmed", reads)]
        self.assertEqual(expected, self.turn())

    @pytest.mark.scenario("D1")
    def test_nothing_is_done_after_a_save_that_failed_at_once(self) -> None:
        """Earlier messages did not depend on the save. A node that must stop sends no responses."""
        part: Any = self.log_writer
        part.start = lambda save: self.loop.stop()
        self.node.readys = [Ready(Save(1, HardState(1)), (MESSAGE,), None, (NOOP,))]
        self.loop.wake()
        self.assertEqual(["ready", ("send", MESSAGE)], self.turn())

    def test_a_save_that_is_done_brings_the_next_turn_at_once(self) -> None:
        """What gathered while the disk was busy must not wait for anything else."""
        save = Save(1, HardState(1))
        self.runtime.saved(save)
        self.assertEqual([("saved", 1), "ready"], self.story)

    def test_a_save_that_is_done_within_its_turn_brings_another_in_the_same(self) -> None:
        """What a follower owes its leader does not wait for the reactor, as long as its disk is fast."""
        first, second = Save(1, HardState(1)), Save(2, HardState(1))
        part: Any = self.log_writer
        part.start = self.runtime.saved
        self.node.readys = [Ready(first), Ready(second, (MESSAGE,)), Ready(send=(MESSAGE,))]
        self.loop.wake()
        call_later = self.clock.callLater

        def later(*arguments: Any) -> Any:
            self.story.append("later")
            return call_later(*arguments)

        self.clock.callLater = later  # type: ignore[method-assign]
        one, other = [("saved", 1)], [("saved", 2)]
        # A client that always has more must not keep all others from being heard: the third comes through the reactor.
        expected = ["ready", *one, "ready", ("send", MESSAGE), *other, "later", "ready", ("send", MESSAGE)]
        self.assertEqual(expected, self.turn())

    def test_a_snapshot_to_send_is_not_sent_as_a_message(self) -> None:
        """The Raft core's InstallSnapshot is only a request to start a transfer. The file is sent in chunks."""
        self.node.readys = [Ready(send=(Envelope("node0", "node1", InstallSnapshot(7, SNAPSHOT)),))]
        self.loop.wake()
        self.assertEqual(["ready", ("send_snapshot", "node1", 7)], self.turn())

    @pytest.mark.scenario("S7")
    def test_a_received_snapshot_is_read_only_when_it_is_installed(self) -> None:
        """Its file becomes visible by the save; until then nothing that follows it may be applied either."""
        before = Save(1, HardState(1))
        install = Save(2, HardState(1), install=Install(SNAPSHOT, False))
        self.node.readys = [Ready(restore=SNAPSHOT), Ready(save=install)]
        self.loop.wake()
        self.assertEqual(["ready", ("expect_restore", SNAPSHOT)], self.turn())
        self.story.clear()
        self.runtime.saved(before)
        self.assertEqual([("saved", 1), "ready", ("start", install)], self.story)
        self.story.clear()
        self.runtime.saved(install)
        self.assertEqual([("saved", 2), ("restore", SNAPSHOT), "ready"], self.story)

    @pytest.mark.scenario("X6")
    def test_ticks_that_were_missed_are_not_made_up_for(self) -> None:
        """After a stall of our own, ten ticks at once would start an election before a word of the peers was read."""
        self.loop.start()
        self.clock.advance(10.0)
        self.assertEqual(1, self.story.count("tick"))
        self.clock.pump([0.02] * 3)
        self.assertEqual(4, self.story.count("tick"))

    def test_a_long_log_comes_in_parts(self) -> None:
        """The node hands out a bounded number of committed entries; the loop must ask for the rest by itself."""
        self.node.commit_index = 2
        second = new_entry(2, 1, EntryKind.NOOP)
        self.node.readys = [Ready(committed=(NOOP,)), Ready(committed=(second,))]
        self.loop.wake()
        self.assertEqual(["ready", ("committed", (NOOP,)), "ready", ("committed", (second,))], self.turn())
        self.assertEqual([], self.turn())

    @pytest.mark.scenario("X4")
    def test_a_defect_stops_the_node(self) -> None:
        """An invariant that does not hold leaves no state that could be trusted further."""
        self.node.error = ValueError("broken")
        self.runtime.receive([MESSAGE])
        self.assertEqual(1, len(self.halted))
        self.assertEqual(1, len(self.flushLoggedErrors(ValueError)))

    def test_a_node_that_stops_handles_no_more_messages(self) -> None:
        """Not even those that arrived together with the one at which it stopped."""
        self.node.step = lambda envelope: (self.story.append("step"), self.loop.stop())[1]
        self.runtime.receive([MESSAGE] * 2)
        self.assertEqual(["step"], self.story)

    def test_a_stopped_loop_does_nothing(self) -> None:
        """Nothing goes in, nothing comes out, no timer is left."""
        self.loop.start()
        self.loop.stop()
        self.runtime.receive([MESSAGE])
        self.runtime.saved(Save(1, HardState(1)))
        self.loop.wake()
        self.clock.advance(10.0)
        self.assertEqual(([], []), (self.story, self.clock.getDelayedCalls()))
