"""The FastAPI applications of docs/use/embedding.md, and the procedures of that page, with real processes."""

import http.client
import json
import subprocess
import sys
from contextlib import closing
from typing import Any

import pytest

from tests.support import sample_programs
from tests.support.client_examples import example, usage_warnings
from tests.support.ports import free_ports
from tests.support.processes import Node, ProcessCluster, wait_until
from tests.support.requirements import needs_library, needs_posix

pytestmark = [pytest.mark.long, needs_posix, needs_library("fastapi"), needs_library("uvicorn")]

TALLY = example("use/embedding.md", "class Tally")
MORE_ROUTES = """
@app.post("/leads")
async def leads():
    return await in_reactor(is_leader, app.state.hraft)
"""
MODULES = {
    "embedded": example("use/embedding.md", "def running_node"),
    "visits": example("use/embedding.md", "def write_reports"),
    "tally": TALLY,
    "votes": example("use/embedding.md", "running_node(Tally())") + sample_programs.IS_LEADER + MORE_ROUTES,
}


@pytest.fixture(autouse=True)
def _modules(cluster: ProcessCluster) -> None:
    for name, source in MODULES.items():
        (cluster.folder / f"{name}.py").write_text(source, "utf-8")


class Application(Node):
    """A node inside uvicorn."""

    def __init__(self, cluster: ProcessCluster, module: str) -> None:
        super().__init__(cluster, f"node{len(cluster.nodes)}", (), list(cluster.running())[:1])
        self.module = module
        [self.port] = free_ports(1)
        cluster.nodes.append(self)

    def command(self) -> list[str]:
        options = ["--app-dir", str(self.cluster.folder), "--port", str(self.port)]
        return [sys.executable, "-m", "uvicorn", f"{self.module}:app", *options]

    def environment(self) -> dict[str, str]:
        words = super().command()
        return {**super().environment(), "APP_NODE": " ".join(words[words.index("hraft") + 1 :])}

    def ready(self) -> Application:
        self.start().wait_until_started().wait_for_log("Uvicorn running")
        return self

    def call(self, method: str, path: str) -> Any:
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)) as connection:
            connection.request(method, path)
            response = connection.getresponse()
            return json.load(response) if response.status == 200 else None


def test_the_store_elects_another_reporter_and_stops_cleanly(cluster: ProcessCluster) -> None:
    """The last node stops without a majority."""

    def report(node: Node) -> str:
        return node.ask("GET", "/v1/kv/web/reports/latest").body.decode()

    first = Application(cluster, "visits").ready()
    wait_until(lambda: f"written by {first.http_address}" in report(first), "the first process reports")
    others = [Application(cluster, "visits").ready() for _ in range(2)]
    assert [1, 2, 3] == [node.call("POST", "/visits") for node in (first, *others)]
    first.terminate()
    reporter = wait_until(lambda: [node for node in others if f"by {node.http_address}" in report(node)], "another reports")
    for node in sorted(others, key=lambda node: node in reporter):
        node.terminate()
    for node in (first, *others):
        assert "Application shutdown complete" in node.log()
        assert "Traceback" not in node.log()
        assert [] == usage_warnings(node.log())


def test_votes_survive_a_lost_leader_and_a_restore(cluster: ProcessCluster) -> None:
    def hraft(*words: str) -> None:
        subprocess.run([sys.executable, "-m", "hraft", *words], cwd=cluster.folder, env=cluster.environment, check=True)

    nodes = [Application(cluster, "votes").ready() for _ in range(3)]
    assert [1, 2, 3] == [node.call("POST", "/votes/ada") for node in nodes]
    wait_until(lambda: [node for node in nodes if node.call("POST", "/leads")] == [cluster.leader()], "only the leader leads")
    cluster.leader().kill()
    survivor = next(node for node in nodes if node.is_running())
    assert {"ada": 3} == wait_until(lambda: survivor.call("GET", "/votes"), "the votes can be read")
    hraft("--endpoints", survivor.http_address, "backup", "votes.jsonl")
    for node in nodes:
        node.end()
        assert "outside the reactor thread" not in node.log()

    restored = Application(cluster, "votes")
    hraft("restore", "votes.jsonl", str(restored.directory), "--raddr", restored.raft_address)
    assert 4 == restored.ready().call("POST", "/votes/ada")
    assert {"ada": 4} == Application(cluster, "votes").ready().call("GET", "/votes")


def test_corrected_code_recovers_from_an_exception(cluster: ProcessCluster) -> None:
    module = cluster.folder / "tally.py"
    module.write_text(TALLY.replace("self.votes.get(name, 0)", "self.votes[name]"), "utf-8")
    node = Application(cluster, "votes").ready()
    with pytest.raises(ConnectionError):
        node.call("POST", "/votes/ada")
    assert 1 == node.wait_for_exit()
    module.write_text(TALLY, "utf-8")
    assert {"ada": 1} == node.ready().call("GET", "/votes")
