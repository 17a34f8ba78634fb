"""The slow tests that belong to tests/web/test_guard.py."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.users_doubles import GuardedSite


class OwnerTests(SynchronousTestCase):
    def test_future_ids_cannot_be_used(self) -> None:
        """An id is an index of the log, so the next one can be guessed: it must not be used while another user makes it."""
        asked = (
            *(("DELETE", "/v1/leases/51", None, {}), ("POST", "/v1/leases/51/keepalive", None, {})),
            *(("PUT", "/v1/kv/web/a?lease=51", b"x", {}), ("PUT", "/v1/kv/web/a", b"x", {"Idempotency_Key": "51/1"})),
        )
        for method, target, body, headers in asked:
            site = GuardedSite()
            site.node.is_fresh = False
            client = site.begin(method, target, body, "web", **headers)
            [read] = site.node.asked
            read.answer.callback(50)
            self.assertIn(client.received()[9:12], (b"404", b"409"), target)
            self.assertEqual(["confirm_read"], [each.how for each in site.node.asked], target)
            client.hang_up()
