"""The top row of the Grafana dashboard, with a real Prometheus that scrapes real nodes."""

import json
import subprocess
from contextlib import suppress
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest

from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.processes import wait_until
from tests.support.requirements import needs_program

pytestmark = pytest.mark.long

DASHBOARD = json.loads((ROOT / "hraft" / "deploy" / "grafana-dashboard.json").read_text("utf-8"))
TOP_ROW = {panel["title"]: panel for panel in DASHBOARD["panels"] if panel["type"] == "stat"}


@pytest.fixture
def prometheus(cluster):
    """Start three nodes and Prometheus, and return the address of Prometheus."""
    targets = {"targets": [node.http_address for node in cluster.start(3)], "labels": {"cluster": "main"}}
    configuration = cluster.folder / "prometheus.yml"
    configuration.write_text(
        json.dumps({"scrape_configs": [{"job_name": "hraft", "scrape_interval": "1s", "static_configs": [targets]}]})
    )
    address = f"127.0.0.1:{free_ports(1)[0]}"
    options = [f"--config.file={configuration}", f"--storage.tsdb.path={cluster.folder / 'tsdb'}"]
    with subprocess.Popen(["prometheus", *options, f"--web.listen-address={address}"], stderr=subprocess.DEVNULL) as process:
        yield address
        process.kill()


def shown(prometheus, title):
    """Return the value of each series of a panel by its legend."""
    [target] = TOP_ROW[title]["targets"]
    query = {"query": target["expr"].replace("$job", "hraft").replace("$cluster", "main")}
    assert target.get("instant"), "a range query would show the last value of the past hour"
    with suppress(OSError), urlopen(f"http://{prometheus}/api/v1/query?{urlencode(query)}") as response:
        label = target["legendFormat"].strip("{}")
        result = json.load(response)["data"]["result"]
        return {each["metric"].get(label, label): float(each["value"][1]) for each in result}
    return None  # Prometheus is still starting.


@needs_program("prometheus", "prometheus")
def test_the_top_row_shows_the_present_after_a_failover_and_in_an_outage(cluster, prometheus):
    def wait_for(title, expected):
        wait_until(lambda: expected == shown(prometheus, title), f"{title} shows {expected}")

    old_leader = cluster.leader()
    wait_for("Nodes that are ready", {"ready": 3})
    wait_for("Leader", {old_leader.http_address: 1})
    assert "name" == TOP_ROW["Leader"]["options"].get("textMode")

    old_leader.kill()
    wait_for("Nodes that are ready", {"ready": 2})
    old_leader.start().wait_until_started()
    wait_for("Nodes that are ready", {"ready": 3})
    wait_for("Leader", {cluster.leader().http_address: 1})

    for node in cluster.nodes:
        node.kill()
    wait_for("Nodes that are ready", {"ready": 0})
    for title in TOP_ROW.keys() - {"Nodes that are ready"}:
        wait_for(title, {})
