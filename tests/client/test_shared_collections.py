"""The client copies a collection before it iterates, because another thread or a weakref callback may change the collection.

Before Python 3.12, a garbage collection can run inside a built-in function, and can call callbacks or switch threads there.
`dict(shared)`, `set(shared)` and `list(shared)` allocate their result before they read, so they are safe. These are not:
`shared.copy()` of a dict or a list, `tuple(shared)`, and `list(shared.items())`.
"""

import gc
import re

from hraft.client.mirrors import open_mirrors
from tests.support.paths import ROOT

UNSAFE_COPY = re.compile(r"\.copy\(\)|\btuple\(self\._\w+(\.values\(\))?\)|\b(tuple|list)\((self\.)?\w+\.items\(\)\)")


class CyclicScope:
    """A scope that only the garbage collector can free."""

    is_enabled = True

    def __init__(self):
        self.log = self


def test_a_mirror_starts_while_the_garbage_collector_frees_another():
    thresholds = gc.get_threshold()
    try:
        for allocations_count in range(12):
            gc.set_threshold(1_000_000)
            open_mirrors.forget_all()
            scope = CyclicScope()
            open_mirrors.add(CyclicScope(), "cfg/")
            dicts = [{} for _ in range(200)]  # Empties Python's free list, because reusing a dict starts no collection.
            gc.set_threshold(gc.get_count()[0] + allocations_count)
            open_mirrors.add(scope, "cfg/")
            assert scope in [reference() for reference in list(open_mirrors._prefixes)]
            del dicts
    finally:
        gc.set_threshold(*thresholds)


def test_the_client_uses_only_safe_copies():
    """The conversion of settings shares no collections."""
    paths = [path for path in (ROOT / "hraft" / "client").rglob("*.py") if path.parent.name != "settings"]
    assert paths
    assert [] == [(path.name, found[0]) for path in paths for found in UNSAFE_COPY.finditer(path.read_text("utf-8"))]
