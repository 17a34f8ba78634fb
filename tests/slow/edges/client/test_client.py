"""The slow tests that belong to tests/client/test_client.py."""

from __future__ import annotations

from unittest.mock import patch

from hraft import limits
from tests.client.client_cases import ClientTestCase


class SessionTests(ClientTestCase):
    def test_an_interrupted_write_does_not_stop_later_ones(self) -> None:
        """Ctrl-C can arrive between any two steps of a write, also before it has given its serial back."""
        sessions = self.client._sessions
        assert sessions is not None
        for _ in range(limits.DEFAULTS.session_answers_count + 1):
            self.assertEqual(1, self.done(self.client.put("a", "1", if_absent=True)).version)
            with patch.object(sessions._session, "finish", side_effect=KeyboardInterrupt), self.assertRaises(KeyboardInterrupt):
                self.client.put("a", "2").send(None)
            self.done(self.client.delete("a"))
