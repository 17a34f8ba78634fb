"""The memory by which the endurance run judges its clients."""

import subprocess
import sys

import pytest

from tests.support.paths import ROOT
from tests.support.requirements import needs

PROGRAM = """
from benchmarks.endurance.usage import own_usage

before = own_usage().memory_mib
kept = [{number: bytes(2**14) for number in range(4096)}]
print(own_usage().memory_mib - before)
kept.clear()
print(own_usage().memory_mib - before)
"""


@needs("linux", sys.platform == "linux", "it reads /proc")
def test_objects_count_until_they_are_freed():
    """It has a process of its own, because the garbage of other tests would count, too."""
    ended = subprocess.run([sys.executable, "-c", PROGRAM], cwd=ROOT, capture_output=True, text=True, check=True)
    assert [float(line) for line in ended.stdout.split()] == pytest.approx([64, 0], abs=1)
