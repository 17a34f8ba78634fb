"""What test_once.py shares with its slow tests in tests/slow/edges/client/recipes."""

from __future__ import annotations

from twisted.internet.defer import Deferred

from tests.client.client_cases import ClientTestCase


class OnceCase(ClientTestCase):
    def setUp(self):
        super().setUp()
        #: The period of each run that has begun, and the Deferred that ends it.
        self.runs = []

    async def job(self, period, client=None, is_slow=True, **options):
        async with (client or self.new_client()).once("mail", period, **options) as is_mine:
            if is_mine and is_slow:
                self.runs.append((period, Deferred()))
                await self.runs[-1][1]
        return is_mine
