"""Long queues, and locks with several holders."""

from random import Random

import pytest
from twisted.internet.defer import Deferred

from hraft.client.errors import LockLost, LockTimeout, Refused
from hraft.kv.commands import DeleteRange, GrantLease, Put, RevokeLease, Transaction
from tests.support.lock_queues import QueueTestCase

pytestmark = pytest.mark.edge


class LimitTests(QueueTestCase):
    def join_as_release_2(self):
        """Add a client that has no limit, and return its lease."""
        lease = self.cluster.apply(GrantLease(9000)).lease
        self.cluster.apply(Transaction((), (Put(b"jobs/lock-%016x" % lease, b'{"host":"old"}', lease),), ()))
        return lease

    def test_joining_a_busy_queue_does_not_read_the_whole_queue(self):
        self.queue(10)
        self.assertEqual([], [each.query for each in self.requests("GET") if each.path == "/v1/kv"])

    def test_a_wide_queue_is_not_kept_in_the_session(self):
        """Large results would displace those of other writes, whose retries then have an unknown outcome."""
        locks = self.queue(60, limit=20)
        self.assertEqual(list(range(20)), self.holders(locks))
        [(_, _, _, answers)] = self.cluster.store._sessions.as_of_now()
        self.assertLess(max(answer.size_bytes for answer in answers.values()), 2500)
        for number in (5, 0, 19):
            self.done(locks[number].release())
        self.assertEqual([number for number in range(23) if number not in (0, 5, 19)], self.holders(locks))

    def test_a_waiter_in_a_wide_queue_does_not_wait_for_later_clients(self):
        """A waiter reads a wide queue in a second request, whose result may include clients that have joined after the waiter."""
        earlier = self.queue(5, limit=5)
        waiter, gate = self.new_client().lock("jobs", limit=5), Deferred()

        def delay_the_read(received):
            if received.path == "/v1/kv":
                return gate.addCallback(lambda _: self.cluster.answer(received))
            self.cluster.faults.append(delay_the_read)
            return self.cluster.passed(received)

        self.cluster.faults.append(delay_the_read)
        self.begin(waiter.acquire())
        later = self.queue(5, limit=5)
        self.assertTrue(gate.callbacks, "the read was not delayed")
        gate.callback(None)
        self.done(earlier[0].release())
        self.assertEqual([1, 2, 3, 4, 5], self.holders([*earlier, waiter, *later]))

    def test_a_slow_holder_delays_no_other_client(self):
        """The others pass in the order of their arrival, each with its own fence."""
        locks = self.queue(30, limit=3)
        fences = []
        for number in range(2, 30):
            self.assertEqual([0, 1, number], self.holders(locks))
            fences.append(locks[number].fence.revision)
            self.done(locks[number].release())
        self.assertEqual(sorted(set(fences)), fences)

    def test_a_holder_that_has_not_noticed_its_turn(self):
        """A client that has died while it waited takes one place, and no more."""
        locks = self.queue(6, limit=2)
        [stream] = [each for each in self.cluster.streams if each.end == locks[1].lease._keeper.key + b"\0"]
        stream.transport.is_paused = True
        for number in (0, 1):
            self.done(locks[number].release())
        self.assertEqual([3], self.holders(locks))

    def test_departures_in_any_order(self):
        """The first `limit` clients hold the lock, also after pauses, and if leases are older than those ahead of them."""
        for seed in range(10):
            self.setUp()
            self._churn(Random(seed))

    def _churn(self, random):
        limit, queue, delayed = random.choice((1, 2, 5)), [], []
        for _ in range(150):
            what = random.randrange(10)
            if what < 5:
                lock, gate = self.new_client(idempotent=False).lock("jobs", limit=limit), Deferred()
                later = lambda received, gate=gate: gate.addCallback(lambda _: self.cluster.answer(received))  # noqa: E731
                self.cluster.faults.extend([self.cluster.passed, later])
                delayed.append((lock, gate, self.begin(lock.acquire()).addErrback(lambda _: None)))
                self.cluster.index += random.choice((0, 0, 0, 500))
            while delayed and random.random() < 0.4:
                lock, gate, _ = delayed.pop(random.randrange(len(delayed)))
                gate.callback(None)
                queue.append(lock)
            if what > 5 and queue:
                self.done(queue.pop(random.choice((0, random.randrange(len(queue))))).release())
            self.assertEqual(list(range(min(limit, len(queue)))), self.holders(queue))

    def test_each_holder_has_its_own_fence_for_writes(self):
        """A holder that has lost its place cannot write, and the others can."""
        locks = self.queue(4, limit=3)
        self.cluster.apply(Transaction((), (DeleteRange(locks[1].fence.key),), ()))
        self.fails(LockLost, locks[1].put("a", "lost"))
        for number in (0, 2, 3):
            self.assertTrue(self.done(locks[number].put("a", "held")).succeeded)

    def test_clients_that_disagree_about_the_limit(self):
        """The newcomer gets an error with both limits, and leaves nothing behind, however long the queue is."""
        for used, wanted in ((3, 1), (1, 3), (3, 2), (2, 3)):
            for count in (1, 20):
                for pause_count in (0, 1000):
                    self.setUp()
                    self.queue(count, used, description="x" * 20_000)
                    self.cluster.index += pause_count
                    error = self.fails(Refused, self.client.lock("jobs", limit=wanted).acquire())
                    self.assertEqual(("different_limit", count), (error.code, self.cluster.store.leases_count))
                    self.assertIn(f"'jobs' is in use with a limit of {used}, and not {wanted}", error.detail)

    def test_a_client_without_a_limit_is_never_passed(self):
        """It gets the lock when all ahead of it have left, and believes that it is alone."""
        [first] = self.queue(1, limit=3)
        old = self.join_as_release_2()
        behind = self.queue(5, limit=3)
        self.assertEqual([], self.holders(behind))
        self.done(first.release())
        self.assertEqual([], self.holders(behind))
        self.fails(Refused, self.client.lock("jobs", limit=3).acquire())
        self.cluster.apply(RevokeLease(old))
        self.assertEqual([0, 1, 2], self.holders(behind))

    def test_a_timeout(self):
        """A free place is taken without waiting."""
        self.queue(2, limit=3)
        self.done(self.client.lock("jobs", limit=3).acquire(0))
        self.fails(LockTimeout, self.client.lock("jobs", limit=3).acquire(0))

    def test_wrong_arguments(self):
        """They are refused where the lock is created."""
        for options in ({"limit": 0}, {"limit": 1001}, {"timeout_seconds": -1}, {"timeout_seconds": float("nan")}):
            self.assertRaises(ValueError, self.client.lock, "jobs", **options)
        for options in ({"limit": "3"}, {"limit": True}, {"timeout_seconds": "3"}):
            self.assertRaises(TypeError, self.client.lock, "jobs", **options)
