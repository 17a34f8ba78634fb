"""What test_lock_outages.py shares with its slow tests in tests/slow/edges/client/recipes."""

from __future__ import annotations

from itertools import count

from tests.client.client_cases import ClientTestCase

#: Longer than a call waits for nodes that refuse connections, and shorter than the deadline.
OUTAGE_SECONDS = 7


TTL_SECONDS = 9000


class OutageCase(ClientTestCase):
    def stop_nodes_before_read(self, number):
        """Stop all nodes just before they receive this read or watch, counted from 0. Return a list that is not empty then."""
        request, numbers, stopped = self.cluster.request, count(), []

        def stop_once(method, uri, *arguments):
            if method == b"GET" and (b"/v1/kv" in uri or b"/v1/watch" in uri) and next(numbers) == number:
                self.cluster.down.update(self.cluster.nodes)
                stopped.append(uri)
            return request(method, uri, *arguments)

        self.cluster.request = stop_once
        return stopped

    def end_outage(self):
        self.cluster.advance(OUTAGE_SECONDS)
        self.cluster.down.clear()
        self.cluster.advance(3)

    def check_each_read(self, prepare, first_number=0):
        """`prepare` returns what a client waits for, and a function that ends the wait."""
        for number in count(first_number):
            self.setUp()
            wait, give_way = prepare()
            stopped = self.stop_nodes_before_read(number)
            waiting = self.begin(wait)
            self.end_outage()
            give_way()
            self.end_outage()
            self.assertTrue(self.successResultOf(waiting), stopped)
            if not stopped:
                break
        self.assertGreater(number, first_number)
