"""msgspec before 0.23 crashes the process if two threads use a type for the first time together."""

import subprocess
import sys

import pytest

PROGRAM = """
import inspect, re, sys, msgspec
from hraft import cluster_identity
from hraft.client.wire import encoding

kinds = [getattr(encoding, name) for name in re.findall("_read[(](_[A-Za-z]+)", inspect.getsource(encoding))]
assert kinds
# msgspec runs Python code, and so lets other threads run, only if it has yet to read a type's annotations.
calls = []
sys.setprofile(lambda frame, event, _: calls.append(frame.f_code.co_name))
for kind in (*kinds, cluster_identity._Discovery):
    msgspec.json.Decoder(kind)
sys.setprofile(None)
assert "get_class_annotations" not in calls
"""


@pytest.mark.slow
def test_the_types_of_responses_are_prepared_by_the_import():
    subprocess.run([sys.executable, "-c", PROGRAM], check=True)
