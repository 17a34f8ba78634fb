"""What test_mirror.py shares with its slow tests in tests/slow/edges/client/mirrors."""

from __future__ import annotations

from typing import Any

from hraft.client.mirrors.mirror import Mirror
from tests.client.client_cases import ClientTestCase


def texts(mirror: Mirror) -> dict[str, str]:
    """Return the content as text."""
    return {name: pair.text for name, pair in mirror.items()}


class MirrorCase(ClientTestCase):
    def begun(self, prefix: str = "flags/", **options: Any) -> Mirror:
        mirror = self.client.mirror(prefix, **options)
        self.done(mirror.__aenter__())
        self.addCleanup(mirror.close)
        return mirror
