"""What test_queue_order.py shares with its slow tests in tests/slow/edges/etcd."""

from __future__ import annotations

from twisted.internet.defer import succeed

from hraft.etcd.lock_queues import LockQueues
from hraft.kv.commands import GrantLease, Put, encode_command
from tests.support.counted_turns import CallClock
from tests.support.web_doubles import FakeApplied, FakeNode


class Election:
    """Candidates that wait, and as many observers."""

    def __init__(self, count):
        self.node, self.clock = FakeNode(is_fresh=True), CallClock()
        self.node.submit = self.submit
        self.queues, self.index = LockQueues(self.node, self.clock), 0
        self.won, self.seen = [], [[] for _ in range(count)]
        self.calls = [self.campaign(number) for number in range(count)]
        for seen in self.seen:
            observed = self.queues.observe(b"e", lambda _, key, record, seen=seen: succeed(seen.append((key, record.value))))
            observed.addErrback(lambda _: None)
        self.clock.turns()

    def submit(self, line):
        self.index += 1
        applied = FakeApplied(self.index, self.node.state_machine.apply(self.index, line))
        self.node.change()
        return succeed(applied)

    def campaign(self, number):
        self.submit(encode_command(GrantLease(60, ""), self.node.feature_level))
        call = self.queues.acquire(b"e", Put(b"e/%d" % number, b"", self.index), lambda: None)
        return call.addCallbacks(lambda _: self.won.append(number), lambda _: None)
