"""What test_etcd_entries.py shares with its slow tests in tests/slow/edges/client/recipes."""

from __future__ import annotations

from hraft.kv.commands import GrantLease, Put, Set, Transaction
from tests.support.lock_queues import QueueTestCase


class EtcdCase(QueueTestCase):
    def join_as_etcd(self, name=b"jobs"):
        lease = self.cluster.apply(GrantLease(9000)).lease
        self.cluster.apply(Transaction((), (Put(b"%b/%x" % (name, lease), b"etcd", lease),)))
        return lease

    def add_other_keys(self, count):
        """They come first in the range of etcd's clients."""
        self.cluster.index += 1
        for number in range(count):
            self.cluster.apply(Set(b"jobs/1-%d" % number, b""))
