"""The expiry of leases in simulated clusters, also across leader changes."""

from functools import partial
from itertools import chain, repeat
from random import Random
from typing import Any
from unittest import TestCase, mock

import pytest
from twisted.internet.defer import CancelledError, Deferred, fail

from hraft import limits
from hraft.errors import BadCommand, HraftError, LeaseNotFound, NotLeader, OutcomeUnknown, ProposalDropped, ReadFailed
from hraft.kv.commands import GrantLease, Put, RevokeLease, Transaction, decode_command, encode_command
from hraft.kv.results import encode_result
from hraft.kv.store import KeyValueStore
from hraft.limits import StoreLimits
from hraft.node.interface import Timing
from hraft.node.service import QUESTION_BYTES
from hraft.raft.types import Role
from hraft.server import lease_expiry
from hraft.server.lease_expiry import LEASE_RETRY_SECONDS, LeaseTimes
from hraft.simulation.cluster import Cluster, PendingResult
from tests.worlds.slow_steps import pause_after_each_step

pytestmark = pytest.mark.integration

TIMING = Timing(tick_seconds=0.02, heartbeat_interval_ticks=5, election_timeout_ticks=25)
#: A tick, a commit, and the delivery of their messages.
SOON_SECONDS = 0.1
ELECTION_SECONDS = 1.5


class Case(TestCase):
    """A cluster of three nodes."""

    def setUp(self) -> None:
        self.cluster = Cluster(1, 3, timing=TIMING, encode_result=encode_result)
        self.addCleanup(self.cluster.close)
        self.leader = self.cluster.leader()
        self.first, self.second = self.cluster.followers()

    def grant(self, ttl_seconds: int, key: bytes = b"k") -> int:
        """Grant a lease, and attach one key."""
        lease: int = self.cluster.propose(encode_command(GrantLease(ttl_seconds))).lease
        self.cluster.propose(encode_command(Transaction((), (Put(key, b"v", lease),), ())))
        return lease

    def grant_large(self, ttl_seconds: int, keys_count: int) -> int:
        """Grant a lease, and attach several keys."""
        lease = self.grant(ttl_seconds, b"x")
        for first in range(0, keys_count - 1, 100):
            puts = tuple(Put(b"x%d" % number, b"v", lease) for number in range(first, min(first + 100, keys_count - 1)))
            self.cluster.propose(encode_command(Transaction((), puts, ())))
        return lease

    def ask(self, node: str, lease: int, what: str = "keep_alive") -> PendingResult:
        leases = self.cluster._node(node).running.leases
        lost = OutcomeUnknown("crashed")
        return PendingResult(self.cluster._in_process(node, lambda: getattr(leases, what)(lease), lost))

    def asked(self, node: str, lease: int, what: str = "keep_alive") -> LeaseTimes:
        asked = self.ask(node, lease, what)
        self.cluster.wait_for(asked)
        times: LeaseTimes = asked.result()
        return times

    def lives(self, lease: int, node: str | None = None) -> bool:
        return self.cluster.state_machine(node).lease(lease) is not None

    def new_leader(self) -> str:
        self.cluster.until(lambda: self.cluster.leader() != self.leader, "another leads")
        return self.cluster.leader()


class TimeTests(Case):
    """Expiry with a stable leader."""

    @pytest.mark.scenario("C10")
    def test_lease_ends_with_its_keys_on_every_node(self) -> None:
        """A lease ends at its time to live, not before, and its keys are deleted on every node."""
        lease, other = self.grant(2), self.grant(60, b"other")
        self.cluster.advance(1.9)
        self.assertTrue(self.lives(lease))
        self.cluster.advance(0.1 + SOON_SECONDS)
        for node in self.cluster.node_ids:
            store = self.cluster.state_machine(node)
            self.assertEqual((None, None), (store.lease(lease), store.get(b"k")), node)
            self.assertTrue(self.lives(other, node))

    def test_renewal_through_any_node_restores_the_whole_time(self) -> None:
        """Each renewal, through any node, restores the whole time to live."""
        lease = self.grant(2)
        for node in (self.leader, self.first, self.second, self.leader):
            self.cluster.advance(1.5)
            times = self.asked(node, lease)
            self.assertEqual((lease, 2), (times.lease, times.ttl_seconds))
            self.assertAlmostEqual(2.0, times.remaining_seconds, delta=0.02)
        self.cluster.advance(1.9)
        self.assertTrue(self.lives(lease))
        self.cluster.advance(0.1 + SOON_SECONDS)
        self.assertFalse(self.lives(lease))

    def test_the_wait_of_the_oldest_renewal_is_reported_until_it_ends(self) -> None:
        """A renewal stops counting when it succeeds, fails or is cancelled."""
        lease, leases = self.grant(60), self.cluster._node(self.first).running.leases
        self.asked(self.first, lease)
        replies = [Deferred(), Deferred()]
        with mock.patch.object(leases._node, "ask_leader", side_effect=replies):
            leases.keep_alive(lease).addErrback(lambda failure: failure.trap(ReadFailed))
            self.cluster.advance(2)
            second = leases.keep_alive(lease).addErrback(lambda failure: failure.trap(CancelledError))
        self.cluster.advance(1)
        self.assertAlmostEqual(3, leases.renewal_wait_seconds(), delta=0.1)
        replies[0].errback(ReadFailed("no quorum"))
        self.assertAlmostEqual(1, leases.renewal_wait_seconds(), delta=0.1)
        second.cancel()
        self.assertEqual(0, leases.renewal_wait_seconds())

    def test_reading_the_remaining_time_does_not_renew(self) -> None:
        """Reading the remaining time does not renew the lease."""
        lease = self.grant(10)
        for node, gone_seconds in ((self.leader, 3.0), (self.first, 6.0)):
            self.cluster.advance(3.0)
            self.assertAlmostEqual(10 - gone_seconds, self.asked(node, lease, "times").remaining_seconds, delta=0.1)

    def test_unknown_and_ended_leases(self) -> None:
        """Every node returns LeaseNotFound."""
        lease = self.grant(1)
        self.cluster.advance(1.0 + SOON_SECONDS)
        for node in self.cluster.node_ids:
            for what in ("keep_alive", "times"):
                for unknown in (lease, 999_999):
                    with self.assertRaises(LeaseNotFound):
                        self.asked(node, unknown, what)

    def test_invalid_requests_of_peers_are_rejected(self) -> None:
        """Invalid requests from peers are rejected."""
        service = self.cluster._node(self.first).service
        too_long = b"1" * (QUESTION_BYTES + 1)
        for question in (b"", b"{}", b'{"ask":"other","lease":1}', b'{"ask":"times","lease":"1"}', too_long):
            asked = PendingResult(service.ask_leader(question))
            self.cluster.wait_for(asked)
            self.assertIsInstance(asked.error, BadCommand)

    def test_many_leases_end_in_several_entries(self) -> None:
        """The number of leases and keys that one entry removes is limited."""
        self.cluster = Cluster(
            1, 3, partial(KeyValueStore, StoreLimits(lease_slice_keys_count=4)), timing=TIMING, encode_result=encode_result
        )
        self.addCleanup(self.cluster.close)
        with mock.patch.multiple(lease_expiry, LEASES_ENDED_COUNT=10):
            leases = [self.cluster.submit(encode_command(GrantLease(2))) for _ in range(50)]
            self.cluster.wait_for(*leases)
            self.grant_large(2, 9)
            for number in range(4):
                self.grant(2, b"y%d" % number)
            service, store = self.cluster._node().service, self.cluster.state_machine()
            revision = store.revision
            with mock.patch.object(service, "propose", wraps=service.propose) as propose:
                for node in self.cluster.node_ids:  # So that all expire at once.
                    self.cluster.pause(node)
                self.cluster.advance(2.0)
                self.cluster.resume()
                self.cluster.advance(20 * SOON_SECONDS)
        ended_counts = [len(decode_command(call.args[0]).leases) for call in propose.call_args_list]
        self.assertEqual((0, 0), (store.leases_count, store.count()))
        self.assertEqual((55, 10), (sum(ended_counts), max(ended_counts)))
        self.assertEqual([4, 4, 4, 1], [len(change.events) for change in store.changes_after(revision)])

    def test_new_leader_removes_the_remaining_keys_of_a_lease(self) -> None:
        """The lease is gone after the first entry, so no client requests the deletion of the rest."""
        lease = self.grant_large(60, 3 * limits.LEASE_SLICE_KEYS_COUNT)
        self.cluster.propose(encode_command(RevokeLease(lease)))
        self.assertLess(0, self.cluster.state_machine().count())
        self.cluster.crash(self.leader)
        self.cluster.until(lambda: self.cluster.state_machine(self.first).count() == 0, "the keys are gone")

    def test_revoked_leases_need_no_memory(self) -> None:
        """Revoked leases with a long time to live leave nothing in memory."""
        clock = self.cluster._node().running.leases
        with mock.patch("hraft.server.lease_expiry._REVOKED_COUNT", 20):
            for _ in range(60):
                lease = self.cluster.propose(encode_command(GrantLease(limits.LEASE_TTL_SECONDS))).lease
                self.cluster.propose(encode_command(RevokeLease(lease)))
        leadership = clock._leadership
        assert leadership is not None
        self.assertLess(max(len(leadership.deadlines), len(leadership.due)), 30)

    def test_leases_end_in_time_after_many_revocations(self) -> None:
        """Also if they were revoked in another order than that of their deadlines."""
        grants = [self.cluster.submit(encode_command(GrantLease(2 + number * 7 % 30))) for number in range(60)]
        self.cluster.wait_for(*grants)
        leases = {grant.result().result.lease: 2 + number * 7 % 30 for number, grant in enumerate(grants)}
        granted_at = self.cluster.now
        with mock.patch("hraft.server.lease_expiry._REVOKED_COUNT", 5):
            for lease in sorted(leases, key=lambda lease: lease * 11 % 17)[:40]:
                self.cluster.propose(encode_command(RevokeLease(lease)))
                del leases[lease]
        for seconds in range(3, 33):
            self.cluster.advance(granted_at + seconds - 0.5 - self.cluster.now)
            left = {lease for lease in leases if self.lives(lease)}
            self.assertEqual({lease for lease, ttl_seconds in leases.items() if ttl_seconds >= seconds}, left, seconds)

    def test_renewals_need_no_memory(self) -> None:
        """Each lease has one timer entry, however often it is renewed."""
        lease = self.grant(2)
        for _ in range(20):
            self.cluster.advance(0.5)
            self.asked(self.leader, lease)
        leadership = self.cluster._node().running.leases._leadership
        assert leadership is not None
        self.assertEqual((1, 1), (len(leadership.deadlines), len(leadership.due)))


class ReignTests(Case):
    """Expiry across leader changes."""

    def test_no_lease_ends_without_a_leader(self) -> None:
        """Without a leader, no lease ends."""
        lease = self.grant(1)
        self.cluster.until(lambda: self.lives(lease, self.first) and self.lives(lease, self.second), "all nodes have the lease")
        self.cluster.crash(self.leader, power=False)
        self.cluster.partition([self.first])
        self.cluster.advance(20.0)
        for node in (self.first, self.second):
            self.assertIsNone(self.cluster._node(node).running.leases._leadership)
            self.assertTrue(self.lives(lease, node))

    @pytest.mark.scenario("C9")
    def test_new_leader_restarts_the_time_of_all_leases(self) -> None:
        """The new leader does not know the last renewal, so every lease gets its whole time to live again."""
        lease = self.grant(3)
        self.cluster.advance(2.5)
        self.asked(self.leader, lease)
        kept_at = self.cluster.now
        self.cluster.crash(self.leader, power=False)
        new = self.new_leader()
        self.cluster.until(lambda: not self.lives(lease, new), "it ends")
        self.assertGreaterEqual(self.cluster.now, kept_at + 3)
        self.assertLess(self.cluster.now, kept_at + 3 + ELECTION_SECONDS + SOON_SECONDS)

    def test_new_leader_adds_a_few_leases_at_a_time(self) -> None:
        """Other requests need not wait for 100,000 leases. One that is renewed before its turn has its whole time, too."""
        grants = [self.cluster.submit(encode_command(GrantLease(3))) for _ in range(50)]
        self.cluster.wait_for(*grants)
        leases = [grant.result().result.lease for grant in grants]
        clocks = [self.cluster._node(node).running.leases for node in (self.first, self.second)]
        for clock in clocks:
            pause_after_each_step(clock.work, Random(1), lambda: None)
        self.cluster.crash(self.leader, power=False)
        self.cluster.until(lambda: any(clock.work.jobs_count for clock in clocks), "a new leader has begun")
        [leadership] = [clock._leadership for clock in clocks if clock.work.jobs_count]
        self.assertLess(len(leadership.deadlines), 50)
        new = self.new_leader()
        self.assertAlmostEqual(3.0, self.asked(new, leases[-1]).remaining_seconds, delta=0.1)
        elected_at = self.cluster.now
        self.cluster.advance(elected_at + 2.5 - self.cluster.now)
        self.assertTrue(all(self.lives(lease, new) for lease in leases))
        self.cluster.advance(1.0)
        self.assertFalse(any(self.lives(lease, new) for lease in leases))

    def test_revoked_leases_are_forgotten_in_steps(self) -> None:
        """Meanwhile, the others are renewed or expire as always."""
        clock = self.cluster._node(self.leader).running.leases
        pause_after_each_step(clock.work, Random(1), lambda: None)
        renewed, expiring = self.grant(3, b"renewed"), self.grant(3, b"expiring")
        grants = [self.cluster.submit(encode_command(GrantLease(100))) for _ in range(1_100)]
        self.cluster.wait_for(*grants)
        for grant in grants:
            self.cluster.submit(encode_command(RevokeLease(grant.result().result.lease)))
        self.cluster.until(lambda: clock._leadership.is_forgetting, "it has begun")
        self.assertGreater(len(clock._leadership.deadlines), 1_000)
        for _ in range(4):
            self.asked(self.leader, renewed)
            self.cluster.advance(1.0)
        self.assertLess(len(clock._leadership.deadlines), 100)
        self.assertEqual([True, False], [self.lives(lease, self.leader) for lease in (renewed, expiring)])
        self.cluster.advance(3.0)
        self.assertFalse(self.lives(renewed, self.leader))

    def test_leases_continue_after_a_leadership_transfer(self) -> None:
        """The same after a leadership transfer, also for a lease that was granted just before."""
        old = self.grant(3)
        self.cluster.advance(2.5)
        new = self.grant(3, b"new")
        self.cluster.transfer(self.first)
        self.cluster.until(lambda: self.cluster._node(self.first).role is Role.LEADER, "handed over")
        self.cluster.advance(2.5)
        self.assertEqual((True, True), (self.lives(old), self.lives(new)))
        self.cluster.advance(0.5 + 2 * SOON_SECONDS)
        self.assertEqual((False, False), (self.lives(old), self.lives(new)))

    def test_deposed_leader_confirms_no_renewal(self) -> None:
        """A deposed leader that was paused does not confirm a renewal."""
        for is_told in (False, True):
            with self.subTest(is_told=is_told):
                self.setUp()
                lease = self.grant(3)
                self.cluster.pause(self.leader)
                self.new_leader()
                if not is_told:
                    self.cluster.partition([self.leader])
                asked = self.ask(self.leader, lease)
                self.cluster.resume()
                self.cluster.wait_for(asked)
                if asked.error is None:  # It has forwarded the request to the new leader.
                    self.assertTrue(is_told)
                    self.assertAlmostEqual(3.0, asked.result().remaining_seconds, delta=0.1)
                else:
                    self.assertIsInstance(asked.error, (ReadFailed, NotLeader, ProposalDropped, OutcomeUnknown))

    def test_deposed_leader_ends_no_lease(self) -> None:
        """A deposed leader resumes after all deadlines that it knows, and ends no lease."""
        lease = self.grant(2)
        self.cluster.pause(self.leader)
        new = self.new_leader()
        for _ in range(5):
            self.cluster.advance(1.0)
            self.asked(new, lease)
        self.cluster.resume()
        self.cluster.advance(1.0)
        self.assertIsNone(self.cluster._node(self.leader).running.leases._leadership)
        for node in self.cluster.node_ids:
            self.assertTrue(self.lives(lease, node), node)

    def test_leases_end_after_a_pause_of_all_nodes(self) -> None:
        """If all nodes were paused, leases without a renewal end."""
        lease = self.grant(2)
        for node in self.cluster.node_ids:
            self.cluster.pause(node)
        self.cluster.advance(10.0)
        self.cluster.resume()
        nodes = self.cluster.node_ids
        self.cluster.until(lambda: not any(self.lives(lease, node) for node in nodes), "it ends", 2 + ELECTION_SECONDS)

    def test_renewed_leases_survive_an_election(self) -> None:
        """A lease lives for its time to live after every confirmed renewal, also across an election."""
        for seed in range(8):
            self.cluster = Cluster(seed, 3, timing=TIMING, encode_result=encode_result)
            self.addCleanup(self.cluster.close)
            self.leader = self.cluster.leader()
            lease, kept_at = self.grant(1), self.cluster.now
            asked: list[tuple[float, PendingResult]] = []
            for step in range(400):
                if step == 50:
                    self.cluster.crash(self.leader, power=False)
                if step % 5 == 0 and step < 250:
                    node = self.cluster.node_ids[step // 5 % 3]
                    if self.cluster._node(node).instance is not None:
                        asked.append((self.cluster.now, self.ask(node, lease)))
                self.cluster.advance(0.02)
                kept_at = max([kept_at, *(at for at, answer in asked if answer.is_done and answer.error is None)])
                leader = self.cluster._world.leader()
                if leader is not None and self.cluster.now < kept_at + 1.0:
                    self.assertTrue(self.lives(lease, leader.node_id), f"seed {seed}, step {step}")
            self.assertGreater(kept_at, self.cluster.now - 400 * 0.02 + 2.0, "kept alive by the new leader, too")


class EndingTests(Case):
    """The time between the deadline and the commit of the entry that ends the lease."""

    def test_lease_cannot_be_renewed_once_its_end_is_proposed(self) -> None:
        """Once that entry is proposed, the lease cannot be renewed."""
        lease = self.grant(1)
        for follower in (self.first, self.second):
            self.cluster.stall_disk(follower)
        self.cluster.advance(1.0 + SOON_SECONDS)
        self.assertTrue(self.lives(lease, self.leader))
        for node in (self.leader, self.first):
            with self.assertRaises(ProposalDropped):
                self.asked(node, lease)
        self.assertEqual(0.0, self.asked(self.leader, lease, "times").remaining_seconds)
        self.cluster.heal()
        self.cluster.advance(SOON_SECONDS)
        with self.assertRaises(LeaseNotFound):
            self.asked(self.leader, lease)

    def test_lease_can_be_renewed_if_its_end_was_dropped(self) -> None:
        """If the proposal was certainly dropped, the lease can be renewed, and is proposed again otherwise."""
        lease, other = self.grant(1), self.grant(1, b"other")
        service = self.cluster._node().service
        refusal: Any = mock.patch.object(service, "propose", side_effect=lambda command: fail(ProposalDropped("not now")))
        with refusal as propose:
            self.cluster.advance(1.2)
            self.assertAlmostEqual(1.0, self.asked(self.leader, lease).remaining_seconds, delta=0.02)
            self.cluster.advance(LEASE_RETRY_SECONDS)
            self.assertLessEqual(propose.call_count, 6)
        self.cluster.advance(LEASE_RETRY_SECONDS - 0.2)
        self.assertEqual((True, False), (self.lives(lease), self.lives(other)))

    def test_lease_cannot_be_renewed_if_its_end_has_an_unknown_outcome(self) -> None:
        """If the outcome of the proposal is unknown, the lease cannot be renewed, because it may still end."""
        for error in (OutcomeUnknown("no majority answered"), HraftError("a later kind of error")):
            with self.subTest(error=error):
                lease = self.grant(1)
                service = self.cluster._node().service
                with mock.patch.object(service, "propose", side_effect=lambda command, error=error: fail(error)):
                    self.cluster.advance(1.2)
                    for node in (self.leader, self.first):
                        with self.assertRaises(ProposalDropped):
                            self.asked(node, lease)
                    self.assertEqual(0.0, self.asked(self.leader, lease, "times").remaining_seconds)
                self.cluster.advance(2 * LEASE_RETRY_SECONDS)
                self.assertFalse(self.lives(lease))

    def test_not_kept_alive_while_an_earlier_proposal_may_end_it(self) -> None:
        """A later proposal that was certainly dropped does not change that the first one may still be committed."""
        lease = self.grant(1)
        errors = chain((OutcomeUnknown("no majority answered"),), repeat(ProposalDropped("the disk is full")))
        service = self.cluster._node().service
        with mock.patch.object(service, "propose", side_effect=lambda command: fail(next(errors))) as propose:
            self.cluster.advance(1.2 + 2 * LEASE_RETRY_SECONDS)
            self.assertGreater(propose.call_count, 1)
            with self.assertRaises(ProposalDropped):
                self.asked(self.leader, lease)


class StoppingTests(Case):
    """The timers of a stopped node."""

    def test_stopped_leader_has_no_timer(self) -> None:
        """A stopped leader has no timer left."""
        cluster = Cluster(1, 1, timing=TIMING, encode_result=encode_result)
        self.addCleanup(cluster.close)
        cluster.propose(encode_command(GrantLease(60)))
        clock = cluster._node().running.leases
        self.assertIsNotNone(clock._next_check)
        stopping = PendingResult(cluster._node().service.stopService())
        cluster.until(lambda: stopping.is_done, "stopped")
        self.assertEqual((None, None), (clock._next_check, clock._leadership))
        cluster.crash("node0", power=False)


class WaitingRenewalTests(Case):
    def test_a_lease_does_not_end_while_its_renewal_waits_in_the_leader(self):
        queue = []
        self.cluster._node(self.leader).running.leases._after_renewals = queue.append
        renewed, other = self.grant(1), self.grant(1, b"other")
        self.cluster.until(lambda: queue, "the time is over")
        self.cluster._node(self.leader).running.leases._after_renewals = lambda function: function()
        renewal = self.ask(self.leader, renewed)
        self.cluster._node(self.leader).running.process.callLater(0, queue.pop())  # Before the heartbeats are answered.
        self.cluster.until(lambda: not self.lives(other), "the other lease ends")
        self.assertGreater(renewal.result().remaining_seconds, 0)
        self.assertTrue(self.lives(renewed))
        self.cluster.until(lambda: not self.lives(renewed), "it ends later")
