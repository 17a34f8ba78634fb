"""The warnings for a task that waits for its own lock, or releases its lock through another object."""

import contextlib

from twisted.internet.defer import gatherResults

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

    def test_children_that_wait_long_for_the_lock_of_an_ancestor_get_one_warning(self):
        @self.client.lock("other")
        async def child():
            await gatherResults([self.begin(self.client.lock("ledger").acquire()) for _ in range(2)])

        @self.client.lock("ledger")
        async def parent():
            await self.begin(child())

        with self.assertLogs("hraft", "WARNING") as caught:
            self.begin(parent())
            self.cluster.advance(30)
        [warning] = caught.output
        self.assertIn("'ledger', which is held by the task that started this task", warning)

    def test_a_child_waits_long_for_its_sibling_without_a_warning(self):
        async def parent():
            async with locks[0]:
                return [self.begin(lock.acquire()) for lock in locks[1:]]

        locks = [self.client.lock("ledger") for _ in range(3)]
        with self.assertNoLogs("hraft", "WARNING"):
            _, second = self.done(parent(), 30)
        self.assertNoResult(second)

    def test_a_task_that_hands_its_lock_on_in_each_turn_gets_only_one_warning(self):
        async def take_turns():
            for lock in locks:
                await lock.acquire()

        locks = [self.client.lock("ledger") for _ in range(3)]
        with self.assertLogs("hraft", "WARNING") as caught:
            self.begin(take_turns())
            for lock in locks:
                self.cluster.advance(5)
                self.done(lock.release(), 1)
        self.assertEqual(1, len(caught.output))

    def test_the_cleanup_of_a_refused_acquire_leaves_the_lock_to_the_enclosing_block(self):
        async def block():
            async with lock:
                with contextlib.suppress(RuntimeError):
                    try:
                        await lock.acquire()
                    finally:
                        await lock.release()
                return await lock.holder()

        lock = self.client.lock("ledger")
        self.assertIsNotNone(self.done(block()))
        self.assertIsNone(self.done(lock.holder()))
