"""The slow tests that belong to tests/client/recipes/test_locks.py."""

from __future__ import annotations

from random import Random
from typing import Any

from hraft.client.errors import ClientError
from hraft.client.twisted_client import TwistedClient
from hraft.kv.commands import RevokeLease
from tests.client.client_cases import ClientTestCase


class LockTests(ClientTestCase):
    def _contend(self, random: Random, seed: int) -> None:
        cluster = self.cluster
        passed: list[int] = []

        async def work(client: TwistedClient) -> None:
            lock = client.lock("jobs", ttl_seconds=5)
            while len(passed) < 30:
                try:
                    fence = await lock.acquire(20)
                    for _ in range(3):
                        await lock.put("by", str(fence.revision))
                except ClientError:
                    pass
                await lock.release()

        def fault(received: Any) -> Any:
            return random.choice((cluster.lose_answer, cluster.lose_request, cluster.passed, cluster.hang))(received)

        self.begin(self._note(passed))
        under_way = [self.begin(work(self.new_client())) for _ in range(3)]
        for _ in range(400):
            what = random.randrange(12)
            if what < 4:
                cluster.faults.append(fault)
            elif what == 4:
                cluster.down.clear()
                cluster.kill(random.randrange(3))
            elif what == 5:
                cluster.leader = random.choice((None, 0, 1, 2))
            elif what == 6 and (leases := cluster.store.leases_after(0)):
                cluster.deadlines.pop(leases[0], None)
                cluster.apply(RevokeLease(leases[0]))
            cluster.advance(0.5, step=0.1)
        cluster.faults.clear()
        cluster.down.clear()
        cluster.leader = 0
        cluster.advance(200, step=0.25)
        self.assertEqual(sorted(passed), passed, f"seed {seed}")
        self.assertGreaterEqual(len(passed), 30, f"seed {seed}")
        for each in under_way:
            self.successResultOf(each)

    async def _note(self, passed: list[int]) -> None:
        seen = self.new_client()
        async for change in seen.watch("by", since=0, reconnect_timeout_seconds=1e9):
            passed.extend(int(event.record.value) for event in change.events if event.record)
            if len(passed) > 60:
                return

    def test_two_never_pass_the_fence(self) -> None:
        """With expired leases, crashes and lost responses at random times, the fences of successful writes only increase."""
        for seed in range(25):
            self.setUp()
            self._contend(Random(seed), seed)
