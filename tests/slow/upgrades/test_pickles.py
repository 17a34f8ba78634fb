"""A pickle names the module of each class, so what a release has pickled loads only if that module can be imported."""

import pickle
import subprocess
import sys

import pytest

import hraft
import hraft.testing
from tests.releases import unpack_source

PROGRAM = """
import os, pickle, sys, hraft, hraft.testing
from hraft.client.messages import Response

assert hraft.__file__.startswith(os.getcwd())
names = [getattr(module, name) for module in (hraft, hraft.testing) for name in module.__all__]
classes = [each for each in names if isinstance(each, type)]
objects = hraft.Incumbent(b"a", hraft.Fence(b"k", 7)), hraft.testing.Faults(), Response("http://a", 200, {}, b"{}")
pickle.dump((classes, objects), sys.stdout.buffer)
"""


@pytest.mark.filterwarnings("ignore:.* is an old name")
def test_pickles_of_a_release_load(tmp_path):
    pickled = subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=unpack_source("0.4.0", tmp_path))
    classes, (incumbent, faults, response) = pickle.loads(pickled)
    assert {hraft.Lease, hraft.Lock, hraft.Mirror} <= set(classes)
    assert classes == [getattr(hraft, kind.__name__, None) or getattr(hraft.testing, kind.__name__) for kind in classes]
    assert hraft.Incumbent(b"a", hraft.Fence(b"k", 7)) == incumbent
    assert hraft.testing.Faults() == faults
    assert (200, b"{}") == (response.status, response.body)
