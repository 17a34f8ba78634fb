"""The memory by which the endurance run judges its clients."""

import ctypes
import sys

import pytest

from benchmarks.endurance.usage import own_usage
from tests.support.requirements import needs

pytestmark = needs("glibc", sys.platform == "linux" and hasattr(ctypes.CDLL(None), "mallinfo2"), "use Linux with glibc 2.33")


def test_memory_counts_until_it_is_freed(monkeypatch):
    """Every hundredth piece stays, so that the allocator cannot return the others to the system."""
    monkeypatch.setattr("gc.collect", lambda: 0)  # It is slow among thousands of tests.
    before = own_usage().memory_mib
    pieces = [b"x" * size_bytes for size_bytes in [2**14] * 4096]
    assert pytest.approx(64, abs=8) == own_usage().memory_mib - before
    pieces = pieces[::-100]
    assert own_usage().memory_mib - before < 8
