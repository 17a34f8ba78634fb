"""Wrong watches and leases must be detected."""

from types import SimpleNamespace
from typing import Any
from unittest import TestCase

import pytest

from hraft.kv.commands import ExpireLeases, GrantLease, Set, encode_command
from hraft.kv.store import KeyValueStore
from hraft.raft.codec import new_entry
from hraft.raft.types import EntryKind
from hraft.simulation.checks.checked_world import CheckedWorld
from hraft.simulation.machine.trace import Violation
from hraft.simulation.machine.world_config import draw_shape
from tests.worlds.nodes.probes import LeaseChecks, Watcher

pytestmark = pytest.mark.integration


class WatcherTests(TestCase):
    def setUp(self) -> None:
        self.watcher = Watcher(CheckedWorld(draw_shape(1)), "w")
        self.store = KeyValueStore()
        for index in range(1, 5):
            self.store.apply(index, encode_command(Set(b"k", b"%d" % index)))

    def changes(self, *revisions: int) -> None:
        """Return these changes from a node."""
        changes = {change.revision: change for change in self.store.changes_after(0)}
        store: Any = KeyValueStore()
        store.changes_after = lambda revision: [changes[number] for number in revisions]
        node: Any = SimpleNamespace(node_id="n", state_machine=store)
        self.watcher._read_changes(node)

    def test_changes_may_come_from_several_nodes(self) -> None:
        """Changes may come from several nodes."""
        self.changes(1, 2)
        self.changes(3)
        self.assertEqual([1, 2, 3], [change.revision for change in self.watcher.changes])

    def test_missing_or_repeated_change_is_detected(self) -> None:
        """A missing or repeated revision is detected."""
        self.changes(1)
        for wrong in (1, 3):
            with self.assertRaisesRegex(Violation, "every revision once and in order"):
                self.changes(wrong)


class LeaseTests(TestCase):
    def setUp(self) -> None:
        self.world = CheckedWorld(draw_shape(1, clock_rates=(1.0, 2.0)))
        self.checks = LeaseChecks(self.world)

    def expire(self, lease: int, at: float) -> None:
        self.world.clock.now = at
        self.checks.expired(new_entry(9, 1, EntryKind.COMMAND, encode_command(ExpireLeases((lease,)))))

    def test_lease_may_end_earlier_by_the_clock_drift(self) -> None:
        """A lease may end earlier by the factor by which the leader's clock may run fast."""
        self.checks.promised(5, 10.0, 4)
        self.expire(5, 12.0)

    def test_lease_that_ends_too_early_is_detected(self) -> None:
        """The order in which the end and the promise are recorded does not matter."""
        self.checks.promised(5, 10.0, 4)
        with self.assertRaisesRegex(Violation, "lives for its time to live"):
            self.expire(5, 11.9)
        self.expire(6, 11.9)
        with self.assertRaisesRegex(Violation, "lives for its time to live"):
            self.checks.promised(6, 10.0, 4)

    def test_late_response_does_not_shorten_a_lease(self) -> None:
        """A late response to an earlier renewal does not shorten the lease."""
        self.checks.promised(5, 10.0, 4)
        self.checks.promised(5, 9.0, 4)
        with self.assertRaisesRegex(Violation, "lives for its time to live"):
            self.expire(5, 11.9)

    def test_lease_that_never_ends_is_detected(self) -> None:
        """A lease or an attached key that is left at the end is detected."""
        store = KeyValueStore()
        self.checks.check_all_ended(store)
        store.apply(1, encode_command(Set(b"leased/h0/5", b"")))
        with self.assertRaisesRegex(Violation, "a lease without renewals ends"):
            self.checks.check_all_ended(store)
        store = KeyValueStore()
        store.apply(1, encode_command(GrantLease(5)))
        with self.assertRaisesRegex(Violation, "a lease without renewals ends"):
            self.checks.check_all_ended(store)
