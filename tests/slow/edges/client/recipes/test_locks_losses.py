"""The slow tests that belong to tests/client/recipes/test_locks_losses.py."""

from __future__ import annotations

from hraft.client.errors import LockLost
from hraft.client.transactions import Txn
from hraft.kv.commands import Delete, RevokeLease, Set
from tests.client.client_cases import ClientTestCase
from tests.client.recipes.locks_losses_cases import ReleaseCase, TransactionCase


class TransactionTests(TransactionCase):
    def assert_a_lost_holder_writes_nothing(self, hold, write):
        for lose in (
            lambda lease_id, key: RevokeLease(lease_id),
            lambda lease_id, key: Delete(key),
            lambda lease_id, key: Set(key, b""),
        ):
            for operation in self.WRITES:
                self.setUp()
                holder = hold()
                self.done(self.client.put("report", "new"))
                self.cluster.apply(lose(self.done(self.client.get(holder.fence.key)).lease, holder.fence.key))
                revision = self.cluster.store.revision
                self.fails(LockLost, write(holder, operation))
                self.assertEqual(revision, self.cluster.store.revision, operation)

    def won_election(self):
        election = self.client.elect("jobs")
        self.done(election.campaign("me"))
        return election

    def test_a_lost_lock_executes_neither_branch(self):
        for compare in ((), self.NEVER):
            self.assert_a_lost_holder_writes_nothing(self.held_lock, lambda lock, one, c=compare: lock.txn([one], c, [one]))

    def test_a_lost_leadership_executes_no_branch_of_a_nested_transaction(self):
        self.assert_a_lost_holder_writes_nothing(
            self.won_election, lambda election, one: election.txn([Txn(self.NEVER, [one], [one])])
        )


class CallbackTests(ClientTestCase):
    def test_an_outage_during_the_check_of_the_key(self):
        """The callback is not delayed by a read that waits for the deadline of the client."""
        lock, told = self.client.lock("jobs", ttl_seconds=6), []
        lock.on_lost(lambda: told.append(self.cluster.clock.seconds()))
        self.done(lock.acquire())
        self.cluster.faults.extend([self.cluster.passed, *[self.cluster.hang] * 99])
        self.cluster.advance(9, step=0.125)
        self.assertEqual([8.0], told)


class ReleaseTests(ReleaseCase):
    def test_a_release_is_repeated(self):
        """Otherwise all other clients wait for the end of its lease. The caller does not wait for that."""
        for broken in (self.cluster.stopped, self.cluster.down):
            lock = self.held()
            broken.update(self.cluster.nodes)
            self.done(lock.release(), seconds=2.5)
            self.cluster.advance(300)
            broken.clear()
            self.cluster.advance(15)
            self.assertEqual((0, []), (self.cluster.store.leases_count, self.cluster.clock.getDelayedCalls()))
