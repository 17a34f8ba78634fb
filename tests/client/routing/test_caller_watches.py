"""A watch that cannot connect leaves its node, and the renewals keep their connection to that node."""

from tests.client.client_cases import ClientTestCase


class FailingWatchTests(ClientTestCase):
    def check(self, fault, is_mirror):
        first, closed = self.cluster.nodes[0], []
        lease = self.done(self.client.lease(15)).start_keepalive()
        self.client._scope.driver.close_idle_connections = closed.append
        self.cluster.faults.extend([lambda got: fault(got) if (got.node, got.path) == (first, "/v1/watch") else None] * 100)
        self.kept = self.done((self.client.mirror("a") if is_mirror else self.client.watch("a")).__aenter__(), 14)
        self.cluster.advance(15)
        self.assertTrue(lease.is_held)
        self.assertEqual({first}, {each.node for each in self.requests("POST", "/v1/leases/")})
        self.assertNotIn(first, closed)
        self.assertNotEqual(first, self.requests("GET", "/v1/watch")[-1].node)

    def test_a_watch_that_times_out(self):
        self.check(self.cluster.hang, is_mirror=False)

    def test_a_mirror_whose_watch_times_out(self):
        self.check(self.cluster.hang, is_mirror=True)

    def test_a_watch_that_a_node_at_its_limit_refuses(self):
        self.check(self.cluster.say(503, "too_many_connections"), is_mirror=True)

    def test_a_mirror_waits_longer_for_its_watch_at_a_slow_node(self):
        self.client._caller.overload.response_times.add(2)
        self.cluster.faults.extend([self.cluster.passed, self.cluster.hang])
        self.kept = self.done(self.client.mirror("a").__aenter__(), 14)
        self.assertEqual(1, len(self.requests("GET", "/v1/watch")))
        self.cluster.advance(2)
        self.assertEqual(2, len(self.requests("GET", "/v1/watch")))

    def test_the_next_watch_does_not_wait_at_the_node_that_the_last_one_has_left(self):
        self.check(self.cluster.hang, is_mirror=False)
        self.done(self.client.watch("b").__aenter__())

    def test_new_watches_return_to_the_node_of_the_calls(self):
        """Only there does a call notice that the node has become unresponsive."""
        self.check(self.cluster.hang, is_mirror=False)
        self.cluster.faults.clear()
        for _ in range(8):
            self.done(self.client.watch("b").__aenter__(), 5).close()
        last = [each for each in self.requests("GET", "/v1/watch") if each.query["key"] == b"b"][-1]
        self.assertEqual(self.cluster.nodes[0], last.node)

    def test_a_watch_that_succeeds_at_a_node_that_has_failed_before_does_not_move_the_renewals_back(self):
        first, *others = self.cluster.nodes
        self.cluster.clusters = dict.fromkeys(self.cluster.nodes, "a" * 32)
        endpoints = self.client._caller.endpoints
        endpoints._order = (*others, first)
        for url in others:
            endpoints.failed(url)
        self.client._caller.endpoint_check.is_due = False
        self.check(self.cluster.hang, is_mirror=False)
        self.done(self.client.watch("b").__aenter__())
