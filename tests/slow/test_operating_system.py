"""macOS, imitated by adding and removing what differs from Linux."""

from __future__ import annotations

import errno
import fcntl
import os

import pytest

from hraft.operating_system.files import fsync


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
