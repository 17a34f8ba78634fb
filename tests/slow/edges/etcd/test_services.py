"""The slow tests that belong to tests/etcd/test_services.py."""

from __future__ import annotations

from itertools import product
from unittest.mock import patch

from msgspec.structs import replace

from hraft.etcd import messages as m
from hraft.kv.commands import Set
from tests.etcd.services_cases import LockCase, ServicesTestCase, get


class LockTests(LockCase):
    def test_a_crowd(self):
        """Waiters get the lock in their order, and a release costs one read, however many wait."""
        leases = range(1100, 1000, -1)
        calls = [self.lock(lease) for lease in leases]
        for place, lease in enumerate(leases):
            self.assertEqual(calls[: place + 1], [number for number in calls if number in self.ends])
            self.assertEqual(b"l/%x" % lease, self.messages(calls[place], m.LockResponse)[0].key)
            with patch.object(self.store, "range_as_of_now", wraps=self.store.range_as_of_now) as read:
                self.unlock(lease)
            self.assertLessEqual(read.call_count, 1)
        self.assertEqual(3 * len(leases), len(self.node.asked))
        self.assertEqual([], self.queue())


class ReadTransactionTests(ServicesTestCase):
    def test_as_in_the_log(self):
        """Each comparison has the result that it has in a transaction with a write."""
        self.node.change(Set(b"a", b"1"), Set(b"b", b"2"), Set(b"b", b"2"))
        nothing = m.RequestOp(request_delete_range=m.DeleteRangeRequest(b"z"))
        ranges = ((b"b", b""), (b"a", b"c"), (b"x", b""))
        for result, target, number, (key, end) in product(m.CompareResult, m.CompareTarget, (0, 1, 2), ranges):
            compare = m.Compare(result, target, key, number, number, number, b"%d" % number, number, end)
            message = m.TxnRequest([compare], [get(b"a", b"c")], [get(b"b", revision=3)])
            read = self.call("KV/Txn", message, m.TxnResponse)
            message = m.TxnRequest([compare], [*message.success, nothing], [*message.failure, nothing])
            written = self.call("KV/Txn", message, m.TxnResponse)
            self.assertEqual(replace(written, responses=written.responses[:1]), read, compare)
