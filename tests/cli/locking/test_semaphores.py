"""Locks with several holders, with real nodes: the command."""

import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.support.processes import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.long


class Commands(ExitStack):
    """Runs `hraft` against one node."""

    def __init__(self, node):
        super().__init__()
        self._node = node

    def start(self, *words):
        variables = {"HRAFT_ENDPOINTS": self._node.http_address}
        process = subprocess.Popen(
            [sys.executable, "-m", "hraft", *words],
            env={**self._node.cluster.environment, **variables},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def run(self, *words):
        process = self.start(*words)
        output = process.communicate(timeout=PATIENCE_SECONDS)
        return process.returncode, *output

    def join(self, *options):
        """Queue a command that prints its fence, and holds the lock until its input ends."""
        count = self._count()
        process = self.start("lock", "jobs", *options, "--", "sh", "-c", "echo $HRAFT_FENCE; cat")
        wait_until(lambda: self._count() > count, "it has joined")
        return process

    def _count(self):
        return self._node.ask("GET", "/v1/kv?prefix=jobs/&count_only").json()["count"]


def leave(process):
    process.stdin.close()
    assert 0 == process.wait(PATIENCE_SECONDS)


def test_the_command_with_a_limit(cluster):
    """Two hold the lock, are listed, and can lose it together."""
    with Commands(cluster.node("--inmem").start().wait_until_started()) as commands:
        slow, second, third = (commands.join("--limit", "2") for _ in range(3))
        code, output, _ = commands.run("lock", "--show", "jobs")
        assert (0, 2, True) == (code, output.count("held by"), output.endswith("; 1 waiting\n"))
        code, _, errors = commands.run("lock", "jobs", "--limit", "3", "true")
        assert (5, True) == (code, "a limit of 2, and not 3" in errors)
        fences = [int(each.stdout.readline()) for each in (slow, second)]
        leave(second)
        assert fences[0] < fences[1] < int(third.stdout.readline())
        assert 0 == commands.run("lock", "--break", "jobs", "--yes")[0]
        assert [6, 6] == [each.wait(PATIENCE_SECONDS) for each in (slow, third)]
