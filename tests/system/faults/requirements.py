"""Marks for the kinds of faults that not every machine supports.

Each requirement is tried out: strace may be installed while ptrace is forbidden, and root may lack the permission to mount.
"""

import importlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.requirements import needs


def without_strace() -> str:
    """Return why strace cannot be used here; empty if it can."""
    if shutil.which("strace") is None:
        return "strace is not installed"
    with Path(sys.executable).open("rb") as interpreter:
        if interpreter.read(4) != b"\x7fELF":
            return f"{sys.executable} is a script, whose calls would be counted as the node's"
    # An fdatasync of nothing fails with EBADF by itself, with EIO only when the injection works.
    probe = [sys.executable, "-c", "import os\ntry: os.fdatasync(99)\nexcept OSError as error: raise SystemExit(error.errno)"]
    command = ["strace", "-D", "-qq", "-f", "-o", os.devnull, "-e", "trace=fdatasync", "-e", "inject=fdatasync:error=EIO"]
    result = subprocess.run([*command, *probe], capture_output=True, text=True)
    return "" if result.returncode == 5 else f"strace cannot inject here: {result.stderr.strip() or result.returncode}"


def without_mount() -> str:
    """Return why a tmpfs cannot be mounted here; empty if it can."""
    if not sys.platform.startswith("linux") or os.geteuid() != 0:
        return "mounting needs root on Linux"
    with tempfile.TemporaryDirectory() as folder:
        result = subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", folder], capture_output=True, text=True)
        if result.returncode != 0:
            return f"tmpfs cannot be mounted here: {result.stderr.strip()}"
        subprocess.run(["umount", folder], check=True)
    return ""


def without_fuse() -> str:
    """Return why a FUSE file system cannot be mounted here; empty if it can."""
    if without_mount():
        return without_mount()
    if shutil.which("fusermount3") is None:
        return "fuse3 is not installed"
    try:
        os.close(os.open("/dev/fuse", os.O_RDWR))
        importlib.import_module("mfusepy")
    except (OSError, ImportError) as error:
        return f"FUSE cannot be used here: {error}"
    return ""


def _needs(name: str, reason: str) -> pytest.MarkDecorator:
    return needs(name, not reason, reason)


needs_strace = _needs("strace", without_strace())
needs_tmpfs = _needs("tmpfs", without_mount())
needs_fuse = _needs("fuse", without_fuse())
