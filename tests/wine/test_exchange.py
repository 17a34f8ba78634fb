"""Data moves between Linux and Windows. This runs on Linux, and HRAFT_WINE is the folder of a started `.ci/wine`."""

import os
import subprocess
import sys

import pytest

from tests.support.paths import ROOT
from tests.support.ports import free_ports

PYTHONS = {"linux": [sys.executable], "windows": [ROOT / ".ci" / "wine", os.environ["HRAFT_WINE"], "python"]}
BEGINNING = """
import subprocess, sys
from pathlib import Path
from hraft import BlockingClient
from hraft.testing import NodeProcess

VALUES = {f"Zo\\xeb/{number}": bytes(range(256)) + b"\\r\\n" * number for number in range(50)}

def node(name):
    return NodeProcess(Path(name), "--id", "a", "--snapshot-entries", "20", raft_port=int(sys.argv[1]))

def hraft(*words):
    subprocess.run([sys.executable, "-m", "hraft", *words], check=True)
"""
WRITE = """
with node("data") as running, BlockingClient(running.url) as client:
    for key, value in VALUES.items():
        client.put(key, value)
    hraft("-e", running.url, "backup", "backup")
"""
READ = """
hraft("log", "verify", "data")
hraft("restore", "backup", "restored", "--id", "a", "--raddr", f"localhost:{sys.argv[1]}")
for name in ("data", "restored"):
    with node(name) as running, BlockingClient(running.url) as client:
        assert {key: client.get(key).value for key in VALUES} == VALUES
        assert client.increment("more") == 1
"""


@pytest.mark.parametrize("systems", [("linux", "windows"), ("windows", "linux")], ids=" to ".join)
def test_a_data_directory_and_a_backup_move(tmp_path, systems):
    for system, program, port in zip(systems, (WRITE, READ), free_ports(2), strict=True):
        subprocess.run([*PYTHONS[system], "-c", BEGINNING + program, str(port)], cwd=tmp_path, check=True, timeout=240)
