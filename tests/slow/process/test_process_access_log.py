"""The file of --access-log."""

from __future__ import annotations

import signal
import stat
from pathlib import Path

from tests.support.processes import ProcessCluster, wait_until


def test_the_access_log_is_private(cluster: ProcessCluster, tmp_path: Path) -> None:
    """It contains keys and user names."""
    path = tmp_path / "access.log"
    [node] = cluster.start(1, "--access-log", str(path))
    assert 414 == node.ask("GET", "/key/" + "a" * 20_000).status
    wait_until(lambda: '" 414 ' in path.read_text(), "the line of a refused request")
    assert 0o600 == stat.S_IMODE(path.stat().st_mode)
    path.rename(tmp_path / "access.log.1")
    node.send_signal(signal.SIGHUP)
    wait_until(path.exists, "a new file")
    assert 0o600 == stat.S_IMODE(path.stat().st_mode)


def test_a_follower_logs_the_key_of_a_lock_of_etcd(cluster, tmp_path):
    path = tmp_path / "access.log"
    follower = cluster.start(2, "--access-log", str(path))[1]
    assert follower.ask("POST", "/v3/lock/lock", b'{"name": "am9i"}').status == 200
    wait_until(lambda: " revision=1 put=job/" in path.read_text(), "the line of the lock")
