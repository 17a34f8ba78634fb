"""`hraft watch -- COMMAND` as a service, with a real node."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress

import pytest

from tests.support.processes import PATIENCE_SECONDS, ProcessCluster, wait_until

pytestmark = pytest.mark.long

#: Runs the command with a short grace period.
HRAFT = """
from hraft.cli import processes
processes.GRACE_SECONDS = 0.5
from hraft.__main__ import main
main()
"""


class Service:
    """A watch whose shell script writes to stdout."""

    def __init__(self, cluster: ProcessCluster, name: str, script: str, *options: str) -> None:
        self.out, self.log = cluster.folder / f"{name}.out", cluster.folder / f"{name}.err"
        command = [sys.executable, "-c", HRAFT, "-e", cluster.nodes[0].http_address, "--timeout", "1", "watch", *options]
        with self.out.open("wb") as out, self.log.open("wb") as log:
            self.process = subprocess.Popen(
                [*command, "--", "sh", "-c", script], env=cluster.environment, stdout=out, stderr=log, start_new_session=True
            )

    def wait_for(self, count: int) -> list[str]:
        """Return the output as soon as it has this number of lines."""
        wait_until(lambda: self.out.read_text().count("\n") >= count, f"the command has written {count} lines")
        return self.out.read_text().splitlines()

    def wait_for_log(self, words: str) -> None:
        wait_until(lambda: words in self.log.read_text(), f"the watch reports {words!r}")


@pytest.fixture
def services() -> Iterator[list[Service]]:
    started = []
    yield started
    for each in started:
        with suppress(ProcessLookupError):
            os.killpg(each.process.pid, signal.SIGKILL)
        each.process.wait()


def hraft(cluster: ProcessCluster, *words: str) -> None:
    command = [sys.executable, "-m", "hraft", "-e", cluster.nodes[0].http_address, *words]
    subprocess.run(command, env=cluster.environment, check=True, timeout=PATIENCE_SECONDS)


def test_from_before_the_nodes_to_after_a_restore(cluster: ProcessCluster, services: list[Service]) -> None:
    """It waits for nodes, runs once for a revision with many keys, and also for values that a restore takes back."""
    node = cluster.node()
    services += [
        reloading := Service(cluster, "reloading", "echo run$HRAFT_CHANGE_KEY", "--prefix", "config/", "--reload"),
        of_key := Service(cluster, "of_key", "echo $HRAFT_CHANGE_KEY=$HRAFT_CHANGE_VALUE", "config/1"),
    ]
    for each in services:
        each.wait_for_log("hraft: no node serves requests: ")
    node.start().wait_until_started()
    reloading.wait_for(1)
    of_key.wait_for_log("hraft: nodes serve requests again")
    cluster.write_all({f"config/{number}": "old" for number in range(43)})
    reloading.wait_for(2)
    backup = str(cluster.folder / "backup.jsonl")
    hraft(cluster, "backup", backup)
    cluster.write_all({"config/1": "new", "config/10": "new"})
    reloading.wait_for(3)
    of_key.wait_for(2)
    node.kill()
    shutil.rmtree(node.directory)
    hraft(cluster, "restore", backup, str(node.directory), "--raddr", node.raft_address)
    node.start()
    assert ["config/1=old", "config/1=new", "config/1=old"] == of_key.wait_for(3)
    assert ["run"] * 4 == reloading.wait_for(4)
    for each in services:
        each.process.terminate()
        assert 128 + signal.SIGTERM == each.process.wait(PATIENCE_SECONDS)
        assert "inf s" not in each.log.read_text()
        assert "Traceback" not in each.log.read_text()
    command = [sys.executable, "-c", HRAFT, "-e", node.http_address, "lock", "--show"]
    assert b"" == subprocess.run(command, env=cluster.environment, capture_output=True, timeout=PATIENCE_SECONDS).stderr


def test_a_stop_ends_all_processes_of_the_running_command(cluster: ProcessCluster, services: list[Service]) -> None:
    """Also those that ignore SIGTERM, but not a daemon of an earlier run. Changes that wait are dropped."""
    cluster.start(1)
    cluster.write_all({"a": "sleep 600 & echo $!", "b": "(trap '' TERM; exec sh -c 'echo $$; exec sleep 600') & wait"})
    cluster.write("c", "echo too late")
    services.append(service := Service(cluster, "stopped", 'eval "$HRAFT_CHANGE_VALUE"', "--prefix", "", "--since", "0"))
    daemon, stubborn = map(int, service.wait_for(2))
    service.process.terminate()
    assert 128 + signal.SIGTERM == service.process.wait(PATIENCE_SECONDS)
    with pytest.raises(ProcessLookupError):
        os.kill(stubborn, 0)
    os.kill(daemon, 0)
    assert (2, "") == (len(service.wait_for(2)), service.log.read_text())


def test_a_user_that_is_removed(cluster: ProcessCluster, services: list[Service]) -> None:
    """The watch ends, so that systemd shows the failure, and starts it again with new credentials."""
    users = cluster.folder / "users"
    for name in ("ada", "eve"):
        command = [sys.executable, "-m", "hraft", "users", "add", str(users), name, "--role", "admin"]
        subprocess.run(command, input=b"correct horse\n", env=cluster.environment, check=True, capture_output=True)
    cluster.start(1, "--auth", f"file:{users}")
    cluster.environment["HRAFT_PASSWORD"] = "correct horse"
    services.append(service := Service(cluster, "refused", "echo run", "--user", "eve", "a", "--reload"))
    service.wait_for(1)
    users.write_text("".join(line for line in users.read_text().splitlines(keepends=True) if '"eve"' not in line))
    assert 7 == service.process.wait(PATIENCE_SECONDS)
