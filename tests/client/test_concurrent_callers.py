"""A step that a client needs only once is done once, even if a thousand calls need that step at the same time."""

from collections import Counter

import pytest
from twisted.internet.defer import CancelledError
from twisted.internet.task import deferLater

from hraft.client.errors import Closed, Unavailable
from hraft.kv.commands import Set
from tests.client.client_cases import ClientTestCase, client_on

CALLERS_COUNT = 1000


class SlowClusterTestCase(ClientTestCase):
    """Each response is delayed, so that the calls overlap. `sent` counts the requests by their path."""

    def setUp(self):
        def request(method, uri, *rest, **options):
            self.sent["/" + uri.decode().partition("?")[0].split("/", 3)[3]] += 1
            response = respond(method, uri, *rest, **options)
            return response.addCallback(lambda result: deferLater(self.cluster.clock, 0.125, lambda: result))

        super().setUp()
        self.cluster.clusters = dict.fromkeys(self.cluster.nodes, "a" * 32)
        self.sent = Counter()
        respond, self.cluster.request = self.cluster.request, request

    def finish(self, calls):
        self.cluster.advance(10, step=0.125)
        return [self.successResultOf(call) for call in calls]

    def begin_puts(self, count=CALLERS_COUNT):
        return [self.begin(self.client.put("a", "1")) for _ in range(count)]


@pytest.mark.slow
class ThousandCallersTests(SlowClusterTestCase):
    def test_one_session_and_one_check_of_the_endpoints(self):
        self.finish(self.begin_puts())
        self.assertEqual(1, self.sent["/v1/sessions"])
        self.assertEqual(1, self.sent["/v1/cluster"])
        self.assertLessEqual(self.sent["/livez"], 2)

    def test_one_check_of_the_endpoints_without_a_session(self):
        self.client = self.new_client(idempotent=False)
        self.finish(self.begin_puts())
        self.assertEqual(1, self.sent["/v1/cluster"])

    def test_one_member_list_and_one_check_of_each_member(self):
        client = client_on(self.cluster, self.cluster.nodes[1])
        self.finish([self.begin(client.get("a")) for _ in range(CALLERS_COUNT)])
        self.cluster.kill(1)
        self.finish([self.begin(client.get("a")) for _ in range(CALLERS_COUNT)])
        self.assertEqual({"/v1/cluster": 1, "/livez": 2}, {path: n for path, n in self.sent.items() if path != "/v1/kv/a"})

    def test_one_read_for_a_connecting_watch_which_gets_each_write(self):
        async def follow():
            async with self.client.watch("a") as watch:
                return [(await anext(watch)).revision for _ in range(CALLERS_COUNT)]

        revisions, *written = self.finish([self.begin(follow()), *self.begin_puts()])
        self.assertEqual(1, self.sent["/v1/kv"])
        self.assertEqual(sorted(each.revision for each in written), revisions)

    def test_a_forbidden_read_is_not_retried_by_the_waiting_writes(self):
        self.kept = self.client.watch("secret")
        self.cluster.faults.append(self.cluster.say(403, "forbidden"))
        self.finish(self.begin_puts())
        self.assertEqual(1, self.sent["/v1/kv"])


class SharedReadTests(SlowClusterTestCase):
    """The first write reads the revision at which a new watch begins."""

    def setUp(self):
        super().setUp()
        self.watch = self.client.watch("a")

    def test_another_write_takes_over_from_a_cancelled_write(self):
        first, *others = self.begin_puts(5)
        first.cancel()
        self.failureResultOf(first, CancelledError)
        revision = min(each.revision for each in self.finish(others))
        self.assertEqual(2, self.sent["/v1/kv"])
        self.assertEqual(revision, self.done(anext(self.watch), 1).revision)

    def test_another_write_takes_over_from_a_write_that_times_out(self):
        first = self.begin(self.client.revoke(1, within_seconds=0.01))
        others = self.begin_puts(3)
        self.cluster.advance(0.05, step=0.01)
        self.failureResultOf(first, Unavailable)
        revision = min(each.revision for each in self.finish(others))
        self.assertEqual(revision, self.done(anext(self.watch), 1).revision)

    def test_a_waiting_write_keeps_its_deadline(self):
        first = self.begin_puts(1)
        self.fails(Unavailable, self.client.revoke(1, within_seconds=0.05), 0.05)
        self.finish(first)

    def test_waiting_writes_end_when_the_client_is_closed(self):
        writes = self.begin_puts(3)
        self.done(self.client.close())
        for write in writes:
            self.failureResultOf(write, Closed)

    def test_watches_that_are_created_during_a_read_share_the_next_read(self):
        self.kept = [(self.client.watch("a"), *self.begin_puts(1)) for _ in range(20)]
        self.finish([write for _, write in self.kept])
        self.assertEqual(2, self.sent["/v1/kv"])

    def test_a_read_from_before_a_block_does_not_make_the_block_report_earlier_changes(self):
        write = self.begin(self.client.put("b", "1"))
        self.cluster.advance(0.0625)
        self.cluster.apply(Set(b"a", b"before the block"))
        self.finish([write, self.begin(self.watch.__aenter__())])
        [written] = self.finish(self.begin_puts(1))
        self.assertEqual(written.revision, self.done(anext(self.watch), 1).revision)
