"""The slow tests that belong to tests/client/recipes/test_leases.py."""

from __future__ import annotations

import gc

from hraft.kv.commands import RevokeLease
from tests.client.client_cases import ClientTestCase


class LeaseTests(ClientTestCase):
    def test_revoked_by_others(self) -> None:
        """If another client revokes the lease, the next renewal detects it."""
        lease = self.done(self.client.lease(30)).start_keepalive()
        ended = self.begin(lease.ended())
        self.cluster.apply(RevokeLease(lease.id))
        self.cluster.advance(11)
        self.assertTrue(self.successResultOf(ended))
        self.assertFalse(lease.is_held)
        called: list[int] = []
        lease.on_lost(lambda: called.append(1))
        self.assertEqual([1], called)
        gc.collect()
        self.assertEqual([], self.flushLoggedErrors())
