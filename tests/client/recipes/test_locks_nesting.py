"""The warnings for a task that waits for its own lock, or releases its lock through another object."""

from tests.client.client_cases import ClientTestCase


class NestingTests(ClientTestCase):
    def test_a_task_that_waits_for_its_own_lock_gets_a_warning(self):
        @self.client.lock("ledger")
        async def book():
            pass

        @self.client.lock("ledger")
        async def close_day():
            await book()

        with self.assertLogs("hraft", "WARNING") as caught:
            waiting = self.begin(close_day())
            self.cluster.advance(5)
        self.assertNoResult(waiting)
        [warning] = caught.output
        self.assertIn("which this task has already acquired", warning)

    def test_a_child_task_waits_for_the_lock_of_its_parent_without_a_warning(self):
        async def parent():
            await lock.acquire()
            return [self.begin(self.client.lock("ledger").acquire())]

        lock = self.client.lock("ledger")
        with self.assertNoLogs("hraft", "WARNING"):
            [child] = self.done(parent(), 5)
            self.done(lock.release(), 1)
        self.successResultOf(child)

    def test_a_task_gets_the_lock_again_when_another_task_releases_it(self):
        async def acquire_twice():
            await lock.acquire()
            await self.client.lock("ledger").acquire()

        lock = self.client.lock("ledger")
        waiting = self.begin(acquire_twice())
        self.cluster.advance(5)
        self.done(lock.release(), 1)
        self.successResultOf(waiting)

    def test_a_task_waits_for_a_second_slot_of_a_semaphore_without_a_warning(self):
        async def acquire_twice():
            for _ in range(2):
                await self.client.lock("pool", limit=2).acquire()

        self.done(self.client.lock("pool", limit=2).acquire())
        with self.assertNoLogs("hraft", "WARNING"):
            waiting = self.begin(acquire_twice())
            self.cluster.advance(5)
        self.assertNoResult(waiting)

    def test_a_release_through_another_object_gets_a_warning(self):
        async def release_another_object():
            await self.client.lock("ledger").acquire()
            await self.client.lock("ledger").release()

        with self.assertLogs("hraft", "WARNING") as caught:
            self.done(release_another_object())
        [warning] = caught.output
        self.assertIn("keep that object", warning)
