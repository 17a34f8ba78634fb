"""`hraft doctor` with real nodes: a healthy cluster, a killed node, and its data directory."""

import json
import subprocess
import sys
from typing import Any

import pytest

from tests.support.processes import PATIENT, Node, ProcessCluster

pytestmark = pytest.mark.long


def doctor(cluster: ProcessCluster, *words: str) -> tuple[int, list[dict[str, Any]]]:
    """Return the exit code and all warnings and problems."""
    command = [sys.executable, "-m", "hraft", "--json", *words]
    done = subprocess.run(command, env=cluster.environment, capture_output=True, text=True, timeout=120)
    assert "Traceback" not in done.stderr, done.stderr
    findings = [json.loads(line) for line in done.stdout.splitlines()]
    return done.returncode, [finding for finding in findings if finding["level"] != "ok"]


def checks(findings: list[dict[str, Any]], node: Node | None = None) -> set[str]:
    return {finding["check"] for finding in findings if node is None or finding["subject"] == node.node_id}


def test_doctor_before_and_after_a_node_is_killed(cluster: ProcessCluster) -> None:
    """All members are found through one node; a killed member is reported, and its data directory can be checked."""
    nodes = cluster.start(3, *PATIENT)
    cluster.leader()
    endpoint = nodes[1].http_address
    assert 200 == nodes[0].set("a-key", "a-value").status
    machine = ("--ignore", "open files", "--ignore", "disk")
    saved = cluster.folder / "report.json"
    assert (0, []) == doctor(cluster, "-e", endpoint, "doctor", *machine, "--save", str(saved))
    report = json.loads(saved.read_text())
    assert {node.node_id for node in nodes} == set(report["nodes"])
    assert nodes[0].node_id == report["nodes"][nodes[0].node_id]["/v1/status"]["me"]["id"]
    assert (0o600, 0) == (saved.stat().st_mode & 0o777, saved.read_text().count("a-key") + saved.read_text().count("a-value"))
    nodes[2].kill()
    code, findings = doctor(cluster, "-e", endpoint, "doctor")
    assert (2, {"reachable"}) == (code, checks(findings, nodes[2]))
    code, findings = doctor(cluster, "doctor", "--dir", str(nodes[2].directory))
    assert set() == checks(findings) - {"file system", "room"}
    code, findings = doctor(cluster, "doctor", "--dir", str(nodes[1].directory))
    assert set() == checks(findings) - {"file system", "room"}
