"""A waiting client survives an outage, no matter which of its requests is the first to fail."""

from __future__ import annotations

from hraft.client.errors import LockLost, Unavailable
from tests.client.recipes.lock_outages_cases import OUTAGE_SECONDS, TTL_SECONDS, OutageCase
from tests.support.fake_cluster import Response


class OutageTests(OutageCase):
    def test_an_observer(self):
        """Its first read comes before the wait, too."""

        async def second_leader():
            async with self.new_client().elect("boss").observe() as leaders:
                await anext(leaders)
                return await anext(leaders)

        def prepare():
            election = self.client.elect("boss", ttl_seconds=TTL_SECONDS)
            self.done(election.campaign("a"))
            return second_leader(), lambda: self.done(election.proclaim("b"))

        self.check_each_read(prepare, first_number=1)

    def test_a_first_read_gives_up_early(self):
        """The endpoints may be wrong."""
        self.cluster.down.update(self.cluster.nodes)
        self.fails(Unavailable, self.client.once("mail", "1").__aenter__(), seconds=OUTAGE_SECONDS)
        self.fails(Unavailable, self.client.elect("boss").observe().__anext__(), seconds=OUTAGE_SECONDS)

    def observer_that_reads_again(self):
        """Return an observer and its next step. The nodes stop when it has learned that the history lacks changes."""
        election = self.client.elect("boss", ttl_seconds=TTL_SECONDS)
        self.done(election.campaign("a"))
        observer = self.new_client().elect("boss").observe()
        self.done(anext(observer))
        self.done(election.proclaim("b"))
        answer, compacted = self.cluster.answer, Response(410, {"code": "compacted", "detail": "gone"})
        self.cluster.answer = lambda received: compacted if received.path == "/v1/watch" else answer(received)
        stopped = self.stop_nodes_before_read(1)
        step = self.begin(anext(observer))
        self.assertIn(b"/v1/kv", stopped[0])
        return observer, step

    def test_an_observer_that_reads_again(self):
        _, step = self.observer_that_reads_again()
        self.end_outage()
        self.assertEqual(b"b", self.successResultOf(step).value)

    def test_closing_an_observer_ends_its_read(self):
        observer, step = self.observer_that_reads_again()
        observer.close()
        self.cluster.advance(0)
        self.failureResultOf(step, StopAsyncIteration)

    def test_resigning_ends_the_wait(self):
        self.done(self.client.elect("boss").campaign("a"))
        election = self.new_client().elect("boss")
        waiting = self.begin(election.campaign("b"))
        self.cluster.down.update(self.cluster.nodes)
        self.cluster.advance(1)
        self.begin(election.resign())
        self.cluster.advance(OUTAGE_SECONDS)
        self.failureResultOf(waiting, LockLost)
