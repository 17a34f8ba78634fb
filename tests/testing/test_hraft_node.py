"""The fixture `hraft_node`. `hraft_cluster` has its tests in tests/testing/test_hraft_cluster.py."""

import json
import os
import signal
import site
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from urllib.request import urlopen

import pytest

from hraft import HraftError
from hraft.server.local import node_process
from hraft.server.local.node_process import HostedNode, NodeHost
from hraft.testing import NodeProcess

pytestmark = pytest.mark.integration


def value_of(node: NodeProcess, key: str) -> object:
    """Return the value of a key."""
    with urlopen(f"{node.url}/key/{key}", timeout=60) as response:
        return json.load(response)[key]


@pytest.mark.not_in_production(reason="tests the fixture that the cluster replaces")
def test_a_node_that_is_killed_and_started_again(hraft_node: NodeProcess) -> None:
    """It is ready when the test begins, and keeps its URL and its data."""
    urlopen(f"{hraft_node.url}/key", b'{"colour":"blue"}', timeout=60).close()
    url = hraft_node.url
    hraft_node.kill()
    assert hraft_node.pid is None
    hraft_node.start()
    assert url == hraft_node.url
    assert hraft_node.pid is not None
    assert "blue" == value_of(hraft_node, "colour")
    with pytest.raises(HraftError, match="is running already"):
        hraft_node.start()


@pytest.fixture
def frozen_node(tmp_path, monkeypatch):
    """Provide a node that has not started, and stop the monotonic clock as freezegun does: also where it was imported."""
    with closing(NodeHost()) as host, monkeypatch.context() as patch:
        patch.setattr("time.monotonic", lambda: 0.0)
        patch.setattr("subprocess._time", lambda: 0.0)
        node = HostedNode(tmp_path / "node", host)
        yield node
        node.kill()


def test_a_node_starts_and_stops_without_a_timeout_while_the_time_is_frozen(frozen_node, monkeypatch):
    monkeypatch.setattr(node_process, "STOP_TIMEOUT_SECONDS", 86_400)
    monkeypatch.setattr("time.sleep", lambda seconds: None)
    for _ in range(2):
        with frozen_node:
            assert "" == value_of(frozen_node, "colour")
        assert frozen_node.pid is None


def test_a_start_times_out_while_the_time_is_frozen(frozen_node, monkeypatch):
    monkeypatch.setattr(node_process, "START_TIMEOUT_SECONDS", 0.1)
    frozen_node.launch()
    os.kill(frozen_node.pid, signal.SIGSTOP)
    with pytest.raises(HraftError, match="did not start"):
        frozen_node.wait_until_started()
    assert frozen_node.pid is None


def test_a_stop_times_out_while_the_time_is_frozen(frozen_node, monkeypatch):
    monkeypatch.setattr(node_process, "STOP_TIMEOUT_SECONDS", 0.1)
    frozen_node.start()
    os.kill(frozen_node.pid, signal.SIGSTOP)
    frozen_node.stop()
    assert frozen_node.pid is None


def test_an_exit_is_reported_without_a_timeout_while_the_time_is_frozen(frozen_node, monkeypatch):
    monkeypatch.setattr(node_process, "START_TIMEOUT_SECONDS", 86_400)
    frozen_node.directory.touch()
    with pytest.raises(HraftError, match="did not start"):
        frozen_node.start()


def test_the_application_uses_the_node_of_the_test(request, monkeypatch):
    """The developer's variables may lead to production."""
    monkeypatch.setenv("HRAFT_ENDPOINTS", "not an address")
    monkeypatch.setenv("HRAFT_TOKEN_FILE", "missing")
    node = request.getfixturevalue("hraft_node")
    assert {"HRAFT_ENDPOINTS": node.url} == {name: value for name, value in os.environ.items() if name.startswith("HRAFT_")}
    subprocess.run([sys.executable, "-c", "import hraft; hraft.BlockingClient().put('colour', 'blue')"], check=True)
    assert "blue" == value_of(node, "colour")


@pytest.mark.parametrize("is_installed", [True, False])
def test_only_a_checkout_is_searched_before_the_standard_library(is_installed, monkeypatch):
    """Old backports in site-packages, such as enum34, would replace its modules."""
    root = str(Path(node_process.__file__).resolve().parents[3])
    monkeypatch.delenv("PYTHONPATH", raising=False)
    monkeypatch.setattr(site, "getsitepackages", lambda: [root] if is_installed else [])
    monkeypatch.setattr(subprocess, "Popen", lambda command, env, **options: env.get("PYTHONPATH"))
    assert (None if is_installed else root) == node_process._python(["twisted"], None, 0)


def test_nodes_of_many_tests(tmp_path: Path) -> None:
    """Each test has a new node, independent of earlier tests. They share a process until a test ends it."""
    host = NodeHost()
    nodes = [HostedNode(tmp_path / str(number), host) for number in range(4)]

    def begin(node: HostedNode) -> int | None:
        node.start()
        with urlopen(f"{node.url}/v1/kv", timeout=60) as response:
            assert ([], 0) == ((found := json.load(response))["kvs"], found["revision"])
        urlopen(f"{node.url}/key", b'{"colour":"blue"}', timeout=60).close()
        return node.pid

    try:
        first = begin(nodes[0])
        assert first is not None
        os.kill(first, signal.SIGSTOP)
        nodes[0].release()
        assert first == begin(nodes[1])
        nodes[1].release()
        assert first == begin(nodes[2])
        nodes[2].stop()
        nodes[2].start()
        assert "blue" == value_of(nodes[2], "colour")
        nodes[2].release()
        assert nodes[2].pid is None
        ended = host._process
        assert begin(nodes[3]) not in (None, first)
        assert ended.stdin.closed
        assert nodes[3].log_path.read_text().endswith(f"listening on {nodes[3].url}\n")
    finally:
        host.close()
    assert nodes[3].pid is None


def test_a_node_of_a_fixture_of_your_own(tmp_path: Path) -> None:
    """As a context manager, it serves requests within the block, and has ended after it."""
    with NodeProcess(tmp_path / "node") as node:
        assert "" == value_of(node, "colour")
    assert node.pid is None


def test_a_node_that_cannot_start(tmp_path: Path) -> None:
    """The error contains the reason, because the log is in a temporary directory."""
    with pytest.raises(HraftError, match=r"did not start: hraft: .*--snapshot-entries 0: must be an integer"):
        NodeProcess(tmp_path / "node", "--snapshot-entries", "0").start()


def test_loading_the_plugin_is_cheap() -> None:
    """pytest loads it in every run, also in those that do not use hraft."""
    script = "import sys, hraft.testing; print([name for name in ('twisted', 'msgspec', 'hraft.errors') if name in sys.modules])"
    assert "[]\n" == subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout
