"""The base of tests with many clients that wait for one lock."""

from tests.client.client_cases import ClientTestCase


class QueueTestCase(ClientTestCase):
    def queue(self, count, limit=1, **options):
        """Return locks that have joined one after the other."""
        locks = [self.client.lock("jobs", limit=limit, ttl_seconds=9000, **options) for _ in range(count)]
        streams = []
        for lock in locks:
            self.begin(lock.acquire())
            streams += self.cluster.streams
            self.cluster.streams.clear()  # The fake cluster would visit all watches for each later join.
        for stream in streams:
            stream.since = self.cluster.store.revision
        self.cluster.streams += streams
        return locks

    def holders(self, locks):
        return [number for number, lock in enumerate(locks) if lock.is_held]
