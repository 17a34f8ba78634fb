"""What Wine cannot show: macOS, and the timers of Windows. These tests imitate them."""

import errno
import fcntl
import os
import resource
import runpy
import time
from unittest.mock import Mock

import pytest
from twisted.internet import tcp

from hraft import operating_system
from hraft.client.drivers import network_errors
from hraft.net.sockets import enable_options, set_dead_peer_timeout
from hraft.operating_system.files import fsync
from hraft.operating_system.processes import raise_open_files_limit

pytestmark = pytest.mark.integration


@pytest.mark.parametrize(("code", "expected"), [(0, []), (errno.ENOTSUP, ["plain"]), (errno.EIO, ["error"])])
def test_a_sync_on_macos_reaches_the_drive(code, expected, monkeypatch):
    """A sync that has failed is not repeated with `os.fsync`, which could report success."""
    calls = []

    def full(descriptor, command):
        calls.append("full" if command == 51 else command)
        if code:
            raise OSError(code, os.strerror(code))

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", full)
    monkeypatch.setattr(os, "fsync", lambda descriptor: calls.append("plain"))
    try:
        fsync(0)
    except OSError:
        calls.append("error")
    assert ["full", *expected] == calls


def test_macos_refuses_options_for_a_connection_that_was_reset():
    transport = Mock(spec=tcp.Server, connected=True)
    transport.setTcpNoDelay.side_effect = transport.getHandle().setsockopt.side_effect = OSError(errno.EINVAL, "reset")
    enable_options(transport, "setTcpNoDelay")
    set_dead_peer_timeout(transport, 10)
    assert transport.setTcpNoDelay.called and transport.getHandle().setsockopt.called


def test_macos_allows_fewer_files_than_its_hard_limit(monkeypatch):
    def set_limits(kind, wanted):
        if wanted[0] > 10_240:
            raise ValueError("current limit exceeds maximum limit")
        limits[:] = wanted

    limits = [256, resource.RLIM_INFINITY]
    monkeypatch.setattr(resource, "getrlimit", lambda kind: limits)
    monkeypatch.setattr(resource, "setrlimit", set_limits)
    raise_open_files_limit(65_536)
    assert limits[0] == 8192


def test_the_clock_of_leases_counts_the_sleep_of_a_mac(monkeypatch):
    """By clock_gettime(3) of macOS, this one does. `time.monotonic` uses another."""
    monkeypatch.setattr("sys.platform", "darwin")
    assert runpy.run_path(operating_system.__file__)["CLOCK_WITH_SLEEP"] == time.CLOCK_MONOTONIC


@pytest.mark.parametrize("text", ["timed out", "The read operation timed out", "the job has timed out"])
def test_a_timeout_of_a_socket_may_be_early_by_the_steps_of_a_clock(monkeypatch, text):
    """Before Python 3.13, they are 16 ms on Windows. Wine has finer ones."""
    monkeypatch.setattr(network_errors, "monotonic_seconds", lambda: 0.97)
    assert network_errors.is_network_error(TimeoutError(text), expires_at=1.0) == ("job" not in text)
    assert not network_errors.is_network_error(TimeoutError(text), expires_at=2.0)
