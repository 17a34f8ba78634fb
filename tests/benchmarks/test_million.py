"""The probe of `python -m benchmarks million` ends together with the load that it observes."""

import threading
from argparse import Namespace
from types import SimpleNamespace

import pytest

from benchmarks import million


def test_the_probe_stops_when_wrk_is_missing(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    # With this pause the probe never sends a request, so the test needs no node.
    monkeypatch.setattr(million, "_PROBE_SECONDS", 60)
    threads_before = set(threading.enumerate())

    with pytest.raises(SystemExit, match="wrk is not installed"):
        million._load(SimpleNamespace(http_port=0), Namespace(seconds=1))

    assert set() == set(threading.enumerate()) - threads_before
