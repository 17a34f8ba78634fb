"""Run an unmodified etcdctl."""

import os
import shutil
import subprocess

from tests.support.requirements import needs

ETCDCTL, ETCD = shutil.which("etcdctl"), shutil.which("etcd")
needs_etcd = needs("etcd", ETCDCTL and ETCD, "on Debian: apt-get install etcd-server etcd-client")


def command(endpoints: str, *words: str) -> list[str]:
    return [str(ETCDCTL), "--endpoints", endpoints, "--command-timeout", "60s", *words]


def etcdctl(endpoints: str, *words: str) -> str:
    """The output of a command that succeeds."""
    environment = {**os.environ, "ETCDCTL_API": "3"}
    done = subprocess.run(command(endpoints, *words), capture_output=True, text=True, env=environment, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout
