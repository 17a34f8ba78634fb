"""The values of the core: configurations, and settings that are refused."""

from itertools import permutations
from unittest import TestCase

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from hraft.errors import ChangeRefused
from hraft.limits import MEMBERS_COUNT
from hraft.raft.types import (
    REMOVED_IDS_COUNT,
    Configuration,
    Settings,
)
from hraft.study.cluster import voters

NAMES = ("a", "b", "c", "d", "e")


class ConfigurationTests(TestCase):
    """The only steps from one configuration to the next."""

    def test_learner_then_voter_then_gone(self) -> None:
        """The life of a member."""
        configuration = voters("a").with_learner("b", "b:1")
        self.assertEqual(({"a": "a:1"}, {"b": "b:1"}), (configuration.voters, configuration.learners))
        configuration = configuration.with_voter("b")
        self.assertEqual((["a", "b"], {}), (list(configuration.voters), configuration.learners))
        configuration = configuration.without("a")
        self.assertEqual((["b"], ("a",)), (list(configuration.voters), configuration.removed))

    @pytest.mark.scenario("M13")
    def test_m13_ids_and_addresses_are_used_once(self) -> None:
        """A removed id never comes back, an address belongs to one member; a member may move to a new one."""
        configuration = voters("a", "b", "c").without("c")
        with self.assertRaisesRegex(ChangeRefused, "'c' was removed from this cluster and is never used again"):
            configuration.with_learner("c", "c:1")
        with self.assertRaisesRegex(ChangeRefused, "'a:1' already belongs to 'a'"):
            configuration.with_learner("d", "a:1")
        self.assertEqual("a:2", configuration.with_learner("a", "a:2").voters["a"])
        self.assertEqual("d:2", configuration.with_learner("d", "d:1").with_learner("d", "d:2").learners["d"])

    @pytest.mark.scenario("M21")
    def test_members_exchange_their_addresses(self) -> None:
        """In pairs or in a circle, also with a learner. Each one that reports its new address gives its old one away."""
        before = voters("a", "b").with_learner("c", "c:1", True)
        moved = {"a": "b:1", "b": "c:1", "c": "a:1"}
        for order in permutations(moved):
            configuration = before
            for node_id in order:
                configuration = configuration.with_learner(node_id, moved[node_id])
                configuration.check()
            self.assertEqual(moved, configuration.members, order)
            self.assertEqual((["a", "b"], ("c",)), (list(configuration.voters), configuration.replicas))

    def test_a_replica_is_a_learner_until_it_is_a_voter(self) -> None:
        """Removal also ends its role as a replica. A request to turn a voter into a replica is refused."""
        configuration = voters("a").with_learner("b", "b:1").with_learner("c", "c:1", True).with_learner("c", "c:2", True)
        self.assertEqual(("c",), configuration.replicas)
        self.assertEqual(("c",), configuration.with_learner("c", "c:3").replicas)
        self.assertEqual(("c", "b"), configuration.with_learner("b", "b:1", True).replicas)
        for after in (configuration.with_voter("c"), configuration.without("c")):
            self.assertEqual((), after.replicas)
            after.check()
        with self.assertRaisesRegex(ChangeRefused, "'a' is a voter already"):
            configuration.with_learner("a", "a:1", True)
        for wrong in (("a",), ("x",), ("c", "c")):
            with self.assertRaisesRegex(ValueError, "duplicate replica"):
                replace(configuration, replicas=wrong).check()

    def test_the_first_of_very_many_removed_ids_are_forgotten(self) -> None:
        """Each costs room in every configuration."""
        configuration = voters("a")
        for number in range(REMOVED_IDS_COUNT + 2):
            configuration = configuration.with_learner(f"b{number}", "b:1").without(f"b{number}")
        self.assertEqual((REMOVED_IDS_COUNT, "b2"), (len(configuration.removed), configuration.removed[0]))

    def test_impossible_changes_are_refused(self) -> None:
        """Strangers are neither promoted nor removed, and the last voter stays."""
        with self.assertRaisesRegex(ChangeRefused, "'x' is not a learner"):
            voters("a").with_voter("x")
        with self.assertRaisesRegex(ChangeRefused, "'x' is not a member"):
            voters("a").without("x")
        with self.assertRaisesRegex(ChangeRefused, "'a' is the only voter"):
            voters("a").with_learner("b", "b:1").without("a")

    def test_members_are_limited(self) -> None:
        full = voters(*(f"n{number}" for number in range(MEMBERS_COUNT)))
        with self.assertRaisesRegex(ChangeRefused, f"at most {MEMBERS_COUNT} members"):
            full.with_learner("one more", "one:1")
        full.with_learner("n1", "elsewhere:1")

    @given(st.lists(st.tuples(st.sampled_from(("learner", "voter", "remove")), st.sampled_from(NAMES)), max_size=20))
    def test_every_step_is_safe(self, steps: list[tuple[str, str]]) -> None:
        """The invariant holds, and any majority before a step shares a voter with any after it (Section 4.1)."""
        configuration = voters("a")
        for verb, name in steps:
            try:
                if verb == "learner":
                    changed = configuration.with_learner(name, f"{name}:1")
                elif verb == "voter":
                    changed = configuration.with_voter(name)
                else:
                    changed = configuration.without(name)
            except ChangeRefused:
                continue
            changed.check()
            self.assertTrue(changed.differs_by_one_voter_at_most(configuration))
            self.assertTrue(changed.voters)
            self.assertEqual(name in changed.voters or name in changed.learners, changed.is_member(name))
            configuration = changed

    def test_invalid_configurations_are_refused(self) -> None:
        """A configuration that comes from a file or a peer must be validated."""
        for wrong in (
            Configuration({"a": "1"}, {"a": "2"}),
            Configuration({"a": "1"}, removed=("a",)),
            Configuration({"a": "1"}, {"b": "1"}),
        ):
            with self.assertRaises(ValueError):
                wrong.check()
        self.assertFalse(voters("a", "b").differs_by_one_voter_at_most(voters("a", "c")))


class SettingsTests(TestCase):
    """What is refused before a node is made."""

    @pytest.mark.scenario("E19")
    def test_e19_heartbeats_must_fit_into_the_timeout(self) -> None:
        """The broadcast time should be an order of magnitude less than the election timeout (Section 3.9); half is the least."""
        for election, interval in ((10, 10), (10, 6), (5, 9)):
            with self.assertRaisesRegex(ValueError, "at least twice the heartbeat"):
                Settings(election_timeout_ticks=election, heartbeat_interval_ticks=interval)
        Settings(election_timeout_ticks=10, heartbeat_interval_ticks=5)

    @pytest.mark.scenario("O12")
    def test_o12_settings_below_1_are_refused(self) -> None:
        for name in Settings.__struct_fields__:
            with self.subTest(name=name), self.assertRaisesRegex(ValueError, "at least 1, not 0"):
                Settings(**{name: 0})
