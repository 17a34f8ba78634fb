"""The application of docs/use/embedding.md with its own state machine on three real nodes, one of which is killed."""

import http.client
import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.browser import DashboardTab, chromium
from tests.support.client_examples import example
from tests.support.ports import free_ports
from tests.support.processes import PATIENT, Node, ProcessCluster, wait_until
from tests.support.restores import Operator

pytestmark = pytest.mark.long

APPLICATION = example("use/embedding.md", "class Tally")


class TallyNode(Node):
    """A node in the application, which has its own port."""

    def __init__(self, cluster: ProcessCluster, name: str, program: Path, join: list[Node]) -> None:
        super().__init__(cluster, name, PATIENT, join)
        self.program = program
        [self.port] = free_ports(1)
        cluster.nodes.append(self)

    def command(self) -> list[str]:
        """Return the command line from the page."""
        *_, directory = words = super().command()
        options = words[words.index("hraft") + 1 : -1]
        return [sys.executable, str(self.program), f"tcp:{self.port}:interface=127.0.0.1", *options, directory]

    def call(self, method: str, path: str) -> tuple[int, str]:
        """Send a request to the application."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=15)
        try:
            connection.request(method, path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return 0, str(error)
        finally:
            connection.close()


@pytest.mark.scenario("N7")
def test_the_application_of_the_page(cluster: ProcessCluster) -> None:
    """An acknowledged vote is on every node after any of them is killed."""
    program = cluster.folder / "tally.py"
    program.write_text(APPLICATION, "utf-8")
    nodes: list[TallyNode] = []
    for number in range(3):
        node = TallyNode(cluster, f"node{number}", program, list(nodes[:1]))
        node.start()
        nodes.append(node)
        wait_until(lambda node=node: node.call("POST", "/votes/ada")[0] == 200, f"a vote at {node.name} is counted")  # type: ignore[misc]
    for node in nodes:
        wait_until(lambda node=node: node.call("GET", "/votes") == (200, '{"ada": 3}'), f"three votes at {node.name}")  # type: ignore[misc]
        wait_until(lambda node=node: len(node.status().get("voters", ())) == 3, f"{node.name} sees three voters")  # type: ignore[misc]
    leader = cluster.leader()
    leader.kill()
    others = [node for node in nodes if node is not leader]
    wait_until(lambda: others[0].call("POST", "/votes/bob")[0] == 200, "a vote is counted without the old leader")
    wait_until(lambda: others[1].call("GET", "/votes") == (200, '{"ada": 3, "bob": 1}'), "it is counted at the other node")


@pytest.fixture
def tally(cluster: ProcessCluster) -> TallyNode:
    """A single node of the application."""
    program = cluster.folder / "tally.py"
    program.write_text(APPLICATION, "utf-8")
    node = TallyNode(cluster, "node0", program, [])
    node.start()
    wait_until(lambda: node.call("POST", "/votes/ada")[0] == 200, "a vote is counted")
    return node


def test_the_command_works_without_the_store(cluster: ProcessCluster, tally: TallyNode) -> None:
    def hraft(*words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "hraft", "--endpoints", tally.http_address, *words]
        return subprocess.run(command, env=cluster.environment, capture_output=True, text=True, timeout=150)

    wait_until(lambda: json.loads(hraft("status", "--json").stdout).get("disk"), "the disk is measured")
    status = hraft("status")
    assert (0, "") == (status.returncode, status.stderr)
    assert [7, 8] == [column for column, cell in enumerate(status.stdout.split("\t")) if cell == "-"]
    document = json.loads(hraft("status", "--json").stdout)
    assert (None, None) == (document["revision"], document["keys_count"])
    assert "up to date" in hraft("doctor").stdout
    for words in (["members"], ["top", "--count", "1", "--seconds", "1"]):
        done = hraft(*words)
        assert (0, "") == (done.returncode, done.stderr)
    for words in (["get", "a"], ["du"], ["lock", "--show"]):
        assert "key-value store" in hraft(*words).stderr


def test_the_dashboard_works_without_the_store(tally: TallyNode) -> None:
    with chromium() as browser:
        tab = DashboardTab(browser, tally.http_address)
        tab.wait_for("#state", "Healthy")
        tab.wait_for("#revision", "belongs to an application")
        tab.page.click("#to-locks")
        tab.wait_for("#locks-note", "belongs to an application")
        assert [] == tab.complaints


def test_each_node_returns_a_result_that_json_would_change(cluster: ProcessCluster) -> None:
    """The first node warns about it while it is alone."""
    program = cluster.folder / "tally.py"
    program.write_text(APPLICATION.replace("return self.votes[name]", 'return {1: b"x"}'), "utf-8")
    nodes: list[TallyNode] = []
    for number in range(2):
        node = TallyNode(cluster, f"node{number}", program, list(nodes))
        node.start()
        nodes.append(node)
        wait_until(lambda node=node: node.call("POST", "/votes/ada")[0] == 200, f"a vote at {node.name} is counted")  # type: ignore[misc]
        assert (200, "{1: b'x'}") == node.call("POST", "/votes/ada")
        nodes[0].wait_for_log("JSON cannot represent")
    assert 1 == nodes[0].log().count("JSON cannot represent")


def test_only_the_store_restores_into_a_running_cluster(cluster: ProcessCluster) -> None:
    program = cluster.folder / "tally.py"
    program.write_text(APPLICATION, "utf-8")
    [store] = cluster.start(1)
    application = TallyNode(cluster, "application", program, [])
    application.start()
    wait_until(lambda: application.call("POST", "/votes/ada")[0] == 200, "a vote is counted")
    at_store, at_application = (Operator(cluster.folder / "operator", node) for node in (store, application))
    at_store.run("backup", "store.jsonl")
    at_application.run("backup", "application.jsonl")
    votes = application.call("GET", "/votes")

    done = at_application.attempt("restore", "store.jsonl", "--into", at_application.cluster_id)
    assert 5 == done.returncode
    assert "runs an application's own state machine" in done.stderr
    assert votes == application.call("GET", "/votes")

    done = at_store.attempt("restore", "application.jsonl", "--into", at_store.cluster_id)
    assert "application's own state machine; restore it into a DIRECTORY" in done.stderr
    assert 5 == done.returncode
    assert 0 == store.ask("GET", "/v1/kv").json()["revision"]
    assert ["application.jsonl", "store.jsonl"] == at_store.files()
