"""TLS and a password for the nodes of a benchmark."""

import subprocess
import sys
from pathlib import Path

from benchmarks.fleet.messages import PASSWORD as PASSWORD
from benchmarks.fleet.messages import USER as USER
from tests.support import certificates

HOST = "127.0.0.1"
JOIN_OPTIONS = ("--join-auth", "login")


def secure_options(folder: Path) -> list[str]:
    """Create a user file and a login file, and return the options for nodes whose working directory is `folder`."""
    command = [sys.executable, "-m", "hraft", "users", "add", str(folder / "users"), USER, "--role", "admin"]
    subprocess.run(command, input=f"{PASSWORD}\n".encode(), check=True, capture_output=True)
    (folder / "login").touch(0o600)
    (folder / "login").write_text(f"{USER}:{PASSWORD}\n", "utf-8")
    made = certificates.node(HOST)
    return ["--cert", made.certificate, "--key", made.key, "--cacert", certificates.ca(), "--auth", "file:users"]
