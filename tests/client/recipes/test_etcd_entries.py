"""A lock waits for the earlier clients of etcd."""

from __future__ import annotations

from hraft.client.errors import LockLost, LockTimeout
from hraft.kv.commands import DeleteRange, RevokeLease, Transaction
from tests.client.recipes.etcd_entries_cases import EtcdCase


class EtcdTests(EtcdCase):
    def refuse(self, is_refused, status, code):
        answer, refusal = self.cluster.answer, self.cluster.say(status, code, "not done")
        self.cluster.answer = lambda received: refusal(received).result if is_refused(received) else answer(received)

    def test_messages_name_the_holder_and_not_a_waiter(self):
        self.join_as_etcd()
        lock, told = self.client.lock("jobs"), []
        lock._contender.tell = told.append
        self.assertEqual("the lock 'jobs' is held by etcd", str(self.fails(LockTimeout, lock.acquire(2), 3)))
        self.assertEqual(["waiting for the lock 'jobs', which is held by etcd"], told)

    def test_a_free_lock_does_not_read_many_other_keys(self):
        for others_count, reads in ((0, []), (8, []), (100, ["/v1/kv"]), (4100, ["/v1/locks"])):
            self.setUp()
            self.add_other_keys(others_count)
            self.done(self.client.lock("jobs").acquire(0))
            self.assertEqual(reads, [each.path for each in self.requests("GET")])
            self.assertEqual(1, len(self.requests("POST", "/v1/txn")))

    def test_nodes_without_a_list_of_locks(self):
        self.add_other_keys(120)
        self.refuse(lambda received: received.path == "/v1/locks", 404, "not_found")
        lease, [lock] = self.join_as_etcd(), self.queue(1)
        self.assertFalse(lock.is_held)
        self.cluster.apply(RevokeLease(lease))
        self.assertTrue(lock.is_held)

    def test_other_names_and_elections_do_not_wait(self):
        self.join_as_etcd(b"jobs/a")
        self.done(self.client.lock("jobs").acquire(0))
        self.done(self.client.elect("jobs/a").campaign("me", 0))

    def test_a_waiter_whose_key_was_deleted_gets_no_turn(self):
        lease, waiting = self.join_as_etcd(), self.begin(self.client.lock("jobs").acquire())
        self.cluster.apply(Transaction((), (DeleteRange(b"jobs/l", b"jobs/m"),)))
        self.cluster.apply(RevokeLease(lease))
        self.failureResultOf(waiting, LockLost)

    def test_a_user_who_gets_its_permissions_during_the_join_waits(self):
        self.join_as_etcd()
        self.refuse(lambda received: [received] == self.requests("POST", "/v1/txn"), 403, "forbidden")
        self.fails(LockTimeout, self.client.lock("jobs").acquire(0))
