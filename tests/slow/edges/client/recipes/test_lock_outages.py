"""The slow tests that belong to tests/client/recipes/test_lock_outages.py."""

from __future__ import annotations

from twisted.internet.defer import Deferred

from hraft.client.errors import LockLost, Unavailable
from tests.client.recipes.lock_outages_cases import TTL_SECONDS, OutageCase


class OutageTests(OutageCase):
    def full_lock(self, limit):
        locks = [self.client.lock("jobs", limit=limit, ttl_seconds=TTL_SECONDS) for _ in range(limit)]
        for lock in locks:
            self.done(lock.acquire())
        waiter = self.new_client().lock("jobs", limit=limit, ttl_seconds=TTL_SECONDS)
        return waiter.acquire(), lambda: self.done(locks[0].release())

    def test_a_lock(self):
        self.check_each_read(lambda: self.full_lock(1))

    def test_a_semaphore_that_is_read_after_the_join(self):
        self.check_each_read(lambda: self.full_lock(6))

    def test_a_job_that_is_taken_over(self):
        """Its first read comes before the wait, and fails like any other call."""

        async def job(client, work=None):
            async with client.once("mail", "1", ttl_seconds=TTL_SECONDS) as is_mine:
                if work is not None:
                    await work
                    raise OSError
                return is_mine

        def prepare():
            work = Deferred()
            self.begin(job(self.client, work)).addErrback(lambda failure: failure.trap(OSError))
            return job(self.new_client()), lambda: work.callback(None)

        self.check_each_read(prepare, first_number=1)

    def test_the_end_of_the_lease_ends_the_wait(self):
        holder = self.client.lock("jobs")
        self.done(holder.acquire())
        waiting = self.begin(self.new_client().lock("jobs", ttl_seconds=10).acquire())
        self.stop_nodes_before_read(0)
        self.done(holder.release())
        self.cluster.advance(15)
        self.failureResultOf(waiting, LockLost)

    def test_the_deadline_ends_the_wait(self):
        wait, give_way = self.full_lock(1)
        waiting = self.begin(wait)
        stopped = self.stop_nodes_before_read(0)
        give_way()
        self.cluster.advance(25)
        self.assertTrue(stopped)
        self.assertNoResult(waiting)
        self.cluster.advance(20)
        self.failureResultOf(waiting, Unavailable)
