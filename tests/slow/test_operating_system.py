"""macOS and Windows, simulated by adding and removing what differs from Linux."""

from __future__ import annotations

import errno
import fcntl
import json
import os
import subprocess
import sys

import pytest

from hraft.operating_system import fsync

#: Runs the commands in its argument, and prints their exit codes and outputs. Twisted knows Windows, and is imported before.
WINDOWS = """
import asyncio, json, os, shutil, signal, subprocess, sys, tempfile, types
import twisted.internet.endpoints, twisted.internet.reactor
from click.testing import CliRunner
twisted.internet.fdesc.os = types.SimpleNamespace(**vars(os))
signal.valid_signals = lambda: {signal.SIGINT, signal.SIGTERM}
for name in "fcntl grp pwd resource termios".split():
    sys.modules[name] = None
for name in "ALRM CONT HUP KILL PIPE QUIT STOP TSTP TTIN TTOU".split():
    delattr(signal, "SIG" + name)
for name in (
    "environb pread pwrite fdatasync statvfs getuid geteuid getegid fchown memfd_create posix_spawnp "
    "O_CLOEXEC O_DIRECTORY O_NOFOLLOW O_NONBLOCK O_NOCTTY EX_CONFIG"
).split():
    delattr(os, name)
from hraft.cli.main import main
for line in sys.argv[1:]:
    result = CliRunner().invoke(main, line.split(), catch_exceptions=False)
    print(json.dumps([result.exit_code, result.output]))
from hraft.server.tap import makeService
makeService(None)
"""


def test_commands_on_windows(hraft_node, tmp_path):
    """Those that need no data directory work, and the others say what to use. All files have mode 666 there."""
    (tmp_path / "token").write_text("secret")
    (tmp_path / "token").chmod(0o666)
    working = ["--token-file token put a 1", "backup saved", "backup saved", "doctor", "top --help"]
    working += ["certs ca certs", "certs node certs n --host localhost", "users add users ada --role admin --no-password"]
    refused = ["dev", "doctor --dir .", "log verify .", "restore saved new --id n --raddr localhost:1", "recover ."]
    command = [sys.executable, "-c", WINDOWS, *working, *refused]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert "hraft: a node needs Linux or macOS; on Windows, use WSL or a container\n" == done.stderr
    for line, (code, output) in zip(working + refused, map(json.loads, done.stdout.splitlines()), strict=True):
        # `doctor` may find a problem with this machine.
        assert (line in refused, line in refused) == ("use WSL" in output, code != 0 and line != "doctor"), (line, output)
    assert b'"a"' in (tmp_path / "saved").read_bytes()
    assert not (tmp_path / "new").exists()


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
