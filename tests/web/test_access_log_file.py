"""The file of --access-log."""

import gzip
import re
import signal
import stat
import subprocess
from pathlib import Path

import pytest

from tests.support.pages import first_block
from tests.support.processes import ProcessCluster, wait_until
from tests.support.requirements import needs_program

pytestmark = pytest.mark.integration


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


@needs_program("zgrep", "gzip")
def test_the_search_of_the_manual_finds_only_changes_and_reads_rotated_logs(cluster, tmp_path):
    path = tmp_path / "node0.access.log"
    [node] = cluster.start(1, "--access-log", str(path))
    for key in ("other", "web/a", "web/b"):
        node.ask("PUT", f"/v1/kv/{key}", b"1")
    node.ask("GET", "/v1/kv?prefix=web/&revision=1")
    node.ask("DELETE", "/v1/kv/web/a")
    wait_until(lambda: "DELETE" in path.read_text(), "the last line")
    older, _, newer = path.read_text().partition("put=web/a")
    node.kill()
    (tmp_path / "node0.access.log.2.gz").write_bytes(gzip.compress(f"{older}put=web/a\n".encode()))
    path.write_text(newer)
    search = first_block("operate/running.md", "Searching the access log")
    found = subprocess.check_output(search, shell=True, cwd=tmp_path, text=True)
    assert ["2", "3", "4"] == sorted(re.findall(r"revision=(\d+)", found))
