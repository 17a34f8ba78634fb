"""An application that has the API below /store, with each kind of client."""

import subprocess
import sys

import pytest

from tests.support import sample_programs
from tests.support.browser import DashboardTab, chromium
from tests.support.client_examples import PROGRAMS
from tests.support.dashboard_steps import try_keys
from tests.support.ports import free_ports
from tests.support.processes import PATIENCE_SECONDS, PATIENT, Node, ProcessCluster, wait_until

pytestmark = pytest.mark.integration

APPLICATION = sample_programs.MOUNTED_API


class ShopNode(Node):
    """A node in the application, which has its own port."""

    def __init__(self, cluster: ProcessCluster, *options: str) -> None:
        name = f"node{len(cluster.nodes)}"
        super().__init__(cluster, name, (*PATIENT, "--access-log", str(cluster.folder / f"{name}.access"), *options), [])
        [self.port] = free_ports(1)
        self.address = f"localhost:{self.port}/store"
        cluster.nodes.append(self)

    def command(self) -> list[str]:
        words = super().command()
        return [sys.executable, "-c", APPLICATION, str(self.port), *words[words.index("hraft") + 1 :]]


def started(cluster: ProcessCluster, *options: str) -> ShopNode:
    """Start an application, and wait until its node is a voter."""
    node = ShopNode(cluster, *options)
    node.start()
    wait_until(lambda: node.ask("GET", "/readyz").status == 200, f"{node.name} is ready")
    wait_until(lambda: len(node.status().get("voters", ())) == len(cluster.nodes), f"{node.name} is a voter")
    return node


def test_clients_the_command_and_join(cluster: ProcessCluster) -> None:
    """All of them are given the address of a follower, and its path."""
    first = started(cluster)
    second = started(cluster, "--join", first.address)

    def output_of(*arguments: str) -> str:
        environment = {**cluster.environment, "HRAFT_ENDPOINTS": second.address}
        run = subprocess.run(
            [sys.executable, *arguments], env=environment, capture_output=True, text=True, timeout=2 * PATIENCE_SECONDS
        )
        assert 0 == run.returncode, run.stderr
        return run.stdout

    for program in PROGRAMS:
        assert output_of("-c", program.replace("501", "21")).endswith("counted to 20 in 20 writes\n")
    output_of("-m", "hraft", "put", "a/b", "blue")
    assert "blue" == output_of("-m", "hraft", "get", "a/b").strip()
    assert first.node_id in output_of("-m", "hraft", "status")
    output_of("-m", "hraft", "backup", str(cluster.folder / "backup"))
    assert 0 == first.terminate()
    asked = (cluster.folder / "node0.access").read_text()
    assert "POST /join" in asked
    assert "PUT /v1/kv" not in asked


def test_the_dashboard(cluster: ProcessCluster) -> None:
    """It asks for nothing outside of its path, also if its address lacks the last slash."""
    node = started(cluster)
    with chromium() as browser:
        looker = DashboardTab(browser, node.address)
        looker.wait_for("#state", "Healthy")
        looker.wait_for("#command", f"hraft --endpoints {node.address} put greeting hello")
        try_keys(cluster, looker)
        looker.picture("mounted")
        assert ([], []) == (looker.complaints, looker.foreign)
        looker.page.goto(f"http://{node.address}#locks")
        looker.wait_for("#state", "Healthy")
        assert (f"http://{node.address}/#locks", []) == (looker.page.url, looker.complaints)
