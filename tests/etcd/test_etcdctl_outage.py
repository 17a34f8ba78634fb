"""Commands of an unmodified etcdctl that wait, while the cluster has no majority."""

import os
import subprocess

import pytest

from tests.support.etcdctl import command, etcdctl, needs_etcd
from tests.support.processes import ProcessCluster, wait_until

pytestmark = [pytest.mark.long, needs_etcd]
OUTAGE_SECONDS = 10


def test_waiting_commands_go_on(cluster: ProcessCluster) -> None:
    """`lock`, `elect`, `elect -l` and `make-mirror` do. `watch` asks for a leader, and is told that there is none."""
    cluster.start(3)
    leader, (survivor, follower) = cluster.leader_and_followers()
    others = [leader, follower]
    address = survivor.http_address
    for key in ("l/holder", "e/holder", "from/before"):
        etcdctl(address, "put", key, "first")
    commands = {
        "lock": ("lock", "--ttl", "120", "l"),
        "elect": ("elect", "e", "second"),
        "observe": ("elect", "-l", "e"),
        "mirror": ("make-mirror", "--prefix", "from/", "--dest-prefix", "to/", address),
        "watch": ("watch", "w"),
    }
    logs, running = {name: cluster.folder / f"{name}.log" for name in commands}, {}
    try:
        for name, words in commands.items():
            with logs[name].open("wb") as file:
                environment = {**os.environ, "ETCDCTL_API": "3"}
                running[name] = subprocess.Popen(command(address, *words), stdout=file, stderr=file, env=environment)
        wait_until(lambda: b"\nhraft_http_watchers 5" in survivor.ask("GET", "/metrics").body, "all of them watch")
        for node in others:
            node.kill()
        with pytest.raises(subprocess.TimeoutExpired):
            running["lock"].wait(OUTAGE_SECONDS)
        wait_until(lambda: "no leader" in logs["watch"].read_text(), "the end of the watch")
        assert "l/" not in logs["lock"].read_text()
        for node in others:
            node.start()
        for node in others:
            node.wait_until_started()
        cluster.leader()
        etcdctl(address, "del", "l/holder")
        etcdctl(address, "del", "e/holder")
        etcdctl(address, "put", "from/after", "second")
        for name, text in (("lock", "l/"), ("elect", "second"), ("observe", "second")):
            wait_until(lambda name=name, text=text: text in logs[name].read_text(), f"{name} goes on")
        wait_until(lambda: etcdctl(address, "get", "to/after") == "to/after\nsecond\n", "the mirror goes on")
    finally:
        for process in running.values():
            process.kill()
            process.wait()
