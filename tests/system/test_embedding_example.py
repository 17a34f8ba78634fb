"""Run the application of docs/use/embedding.md and its examples exactly as printed."""

import re
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest import TestCase

import pytest

from hraft.testing import Cluster, NodeProcess
from tests.support import sample_programs
from tests.support.client_examples import example
from tests.support.paths import ROOT

pytestmark = pytest.mark.integration

PAGE = ROOT / "docs" / "use/embedding.md"
APPLICATION = example("use/embedding.md", "class Tally")
COUNTER = sample_programs.IDEMPOTENT_COUNTER
IN_A_THREAD = example("use/embedding.md", "web-node")
TEST_WITH_A_NODE = example("use/testing.md", "hraft_node.kill")


def test_the_example(hraft_cluster: Callable[..., Cluster]) -> None:
    """The code works for readers who copy it."""
    namespace: dict[str, Any] = {"__name__": "tally"}
    exec(compile(APPLICATION, str(PAGE), "exec"), namespace)
    exec(sample_programs.CRASH_TEST.replace("from tally import Tally", ""), namespace)
    namespace["test_votes_survive_a_crash"](hraft_cluster)


def test_the_example_with_a_node(hraft_node: NodeProcess) -> None:
    """In a thread, because the thread of the tests has a reactor here."""
    namespace: dict[str, Any] = {}
    exec(compile(TEST_WITH_A_NODE, str(PAGE), "exec"), namespace)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(namespace["test_settings_survive_a_crash"], hraft_node).result()


def test_the_counter_recognizes_repeated_commands(hraft_cluster: Callable[..., Cluster]) -> None:
    """Also after a restart from a snapshot."""
    namespace: dict[str, Any] = {}
    exec(compile(COUNTER, str(PAGE), "exec"), namespace)
    counter = namespace["Counter"]()
    cluster = hraft_cluster(seed=1, state_machine=namespace["Counter"])
    for command, total in ((b'{"id":"a","add":2}', 2), (b'{"id":"b","add":3}', 5), (b'{"id":"a","add":2}', 2)):
        assert total == cluster.propose(command)
        assert total == counter.apply(1, command)
    assert 5 == cluster.read().total
    assert 2 == counter.restored(counter.snapshot()).apply(4, b'{"id":"a","add":2}')


def test_the_example_with_threads(tmp_path: Path) -> None:
    """In a process of its own, because only one reactor can run in each."""
    tmp_path.joinpath("tally.py").write_text(APPLICATION, "utf-8")
    script = IN_A_THREAD.replace('["web-node"]', '["--haddr", "localhost:0", "--raddr", "localhost:0", "web-node"]')
    end = "print(vote('ada'), vote('ada'), votes())\nblockingCallFromThread(reactor, hraft.stopService)\n"
    run = subprocess.run([sys.executable, "-c", script + end], cwd=tmp_path, capture_output=True, text=True, timeout=300)
    assert (0, "1 2 {'ada': 2}\n") == (run.returncode, run.stdout)
    assert "leader" in run.stderr
    assert "outside the reactor thread" not in run.stderr
    assert "Traceback" not in run.stderr


class PageTests(TestCase):
    def test_it_is_short(self) -> None:
        """The example must be short enough to understand quickly."""
        self.assertLess(len([line for line in APPLICATION.splitlines() if line.strip()]), 60)

    def test_it_can_be_typed(self) -> None:
        """The example uses only packages that hraft installs."""
        imported = set(re.findall(r"^(?:from|import) (\w+)", APPLICATION, re.MULTILINE))
        self.assertLessEqual(imported - {"klein", "twisted", "hraft"}, set(sys.stdlib_module_names))
