"""Locks with several holders, with real nodes: the command, and the clients and nodes of hraft 0.2."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.releases import unpack_source
from tests.support.processes import PATIENCE_SECONDS, wait_until


class Commands(ExitStack):
    """Runs `hraft` of this version, or of a release, against one node."""

    def __init__(self, node):
        super().__init__()
        self._node = node

    def start(self, *words, release=None):
        variables = {"HRAFT_ENDPOINTS": self._node.http_address, **({"PYTHONPATH": str(release)} if release else {})}
        process = subprocess.Popen(
            [sys.executable, "-m", "hraft", *words],
            env={**self._node.cluster.environment, **variables},
            cwd=release,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def run(self, *words, release=None):
        process = self.start(*words, release=release)
        output = process.communicate(timeout=PATIENCE_SECONDS)
        return process.returncode, *output

    def join(self, *options, release=None):
        """Queue a command that prints its fence, and holds the lock until its input ends."""
        count = self._count()
        process = self.start("lock", "jobs", *options, "--", "sh", "-c", "echo $HRAFT_FENCE; cat", release=release)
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


@pytest.mark.parametrize("is_old_node", [False, True])
def test_a_client_of_release_2_never_shares_a_lock(cluster, tmp_path, is_old_node):
    """It waits for all earlier holders, and later ones wait for it. The node needs to know nothing of limits or jobs."""
    old = unpack_source("0.2.0", tmp_path / "release")
    cluster.release = old if is_old_node else None
    with Commands(cluster.node("--inmem").start().wait_until_started()) as commands:
        assert "0.2" in commands.run("version", release=old)[1]
        assert 2 == commands.run("lock", "--limit", "3", release=old)[0]
        first = commands.join("--limit", "3")
        assert 1 == commands.run("lock", "jobs", "--wait", "0", "true", release=old)[0]
        assert 0 == commands.run("lock", "jobs", "--limit", "3", "--wait", "0", "true")[0]
        alone = commands.join(release=old)
        assert 1 == commands.run("lock", "jobs", "--limit", "3", "--wait", "0", "true")[0]
        last = commands.join("--limit", "3")
        leave(first)
        fence = int(alone.stdout.readline())
        code, _, errors = commands.run("lock", "jobs", "--limit", "3", "true")
        assert (5, True) == (code, "a limit of 1, and not 3" in errors)
        assert 1 == commands.run("lock", "jobs", "--wait", "0", "true")[0]
        leave(alone)
        assert fence < int(last.stdout.readline())
        assert ["runs\n", ""] == [commands.run("once", "job", "--period", "1", "echo", "runs")[1] for _ in range(2)]
