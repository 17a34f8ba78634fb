"""What test_locks_losses.py shares with its slow tests in tests/slow/edges/client/recipes."""

from __future__ import annotations

from hraft.client.transactions import Compare, Increment, Put, Txn
from hraft.client.transactions import Delete as DeleteKey
from tests.client.client_cases import ClientTestCase


class TransactionCase(ClientTestCase):
    NEVER = (Compare("report").version == 99,)

    WRITES = (Put("report", "old"), DeleteKey("report"), Increment("count"), Txn(NEVER, otherwise=[Put("report", "old")]))

    def held_lock(self):
        lock = self.client.lock("jobs")
        self.done(lock.acquire())
        return lock


class ReleaseCase(ClientTestCase):
    def held(self):
        lock = self.client.lock("jobs", ttl_seconds=9000)
        self.done(lock.acquire())
        return lock
