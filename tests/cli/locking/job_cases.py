"""Helpers for the tests of jobs with real nodes."""

from itertools import count


def fill(node):
    """Write keys with the prefix `f/` until the node's quota has no room for the checkpoint of a job."""
    numbers = count()
    for size_bytes in (200_000, 20_000, 2000, 200, 0):
        while 507 != node.ask("PUT", f"/v1/kv/f/{next(numbers)}", b"x" * size_bytes).status:
            pass
