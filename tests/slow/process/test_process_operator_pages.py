"""The examples of the operators' pages print what these pages show."""

from __future__ import annotations

import gzip
import re
import shlex
import subprocess
import sys

import pytest

from tests.support.pages import first_block
from tests.support.paths import ROOT
from tests.support.processes import PATIENCE_SECONDS, PATIENT, Node, ProcessCluster
from tests.support.requirements import needs_program

pytestmark = needs_program("bash")


@pytest.fixture
def node(cluster: ProcessCluster) -> Node:
    [started] = cluster.start(1, *PATIENT)
    cluster.write_all({"web/settings/colour": "green", "web/orders/1": "tea", "web/orders/2": "coffee"})
    cluster.environment["HRAFT_ENDPOINTS"] = started.http_address
    return started


def shell(cluster: ProcessCluster, commands: str, code: int = 0) -> str:
    """Run commands with the cluster's folder as the home directory, and return all their output."""
    script = f'hraft() {{ "{sys.executable}" -m hraft "$@"; }}\n{commands}'
    environment = {**cluster.environment, "HOME": str(cluster.folder)}
    done = subprocess.run(
        ["bash", "-ec", script], cwd=cluster.folder, env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS
    )
    assert code == done.returncode, done.stderr
    return done.stdout + done.stderr


def text_of(page: str) -> str:
    return (ROOT / "docs" / page).read_text("utf-8")


def line_of(page: str, words: str) -> str:
    """Return the first command line of a page that contains the words."""
    return next(line for line in text_of(page).splitlines() if line.startswith("    ") and words in line)


def shown_output(page: str) -> str:
    return text_of(page).split("```text\n")[1].partition("\n```")[0]


def check_output(page: str, output: str) -> None:
    """Compare an output with the first one on a page. Numbers may differ, and `...` stands for any text."""
    pattern = ".*".join(re.escape(part) for part in re.split(r"\w*\.\.\.", shown_output(page)))
    assert re.search(re.sub(r"\d+", r"\\d+", pattern), output), output


@pytest.mark.usefixtures("node")
def test_a_backup_is_written_with_and_without_compression(cluster: ProcessCluster) -> None:
    check_output("backups.md", shell(cluster, first_block("backups.md", "Backups")))
    shell(cluster, line_of("backups.md", "gzip"))
    assert b"coffee" in gzip.decompress((cluster.folder / "today.gz").read_bytes())


def test_the_steps_for_systemd_let_the_node_write_backups(cluster: ProcessCluster) -> None:
    """The commands run in a folder, without the ones that change the system."""
    etc, backups = cluster.folder / "etc", cluster.folder / "backups"
    configuration = etc / "hraft" / "main.conf"
    configuration.parent.mkdir(parents=True)
    configuration.write_text("HRAFT_OPTIONS=--quota-mib 400\n# A comment.\n")
    steps = first_block("backups.md", "With systemd").replace(" /etc/", " etc/").replace(" -o hraft -g hraft", "")
    shell(cluster, "systemctl() { :; }\n" + re.sub("(?<=[ =])/backups", str(backups), steps))
    assert f"[Service]\nReadWritePaths={backups}\n" == (etc / "systemd/system/hraft@main.service.d/backups.conf").read_text()

    line, _ = configuration.read_text().splitlines()
    options = line.removeprefix("HRAFT_OPTIONS=").replace(" 3600", " 1").split()
    [node] = cluster.start(1, *PATIENT, *options)
    node.wait_for_log(f"wrote a backup to {backups}")


@pytest.mark.usefixtures("node")
def test_du_lists_the_largest_prefixes(cluster: ProcessCluster) -> None:
    """Only a terminal gets the heading and the total."""
    _, *rows, _ = shown_output("capacity.md").splitlines()
    assert " ".join(rows).split() == shell(cluster, first_block("capacity.md", "Capacity")).split()


def test_recover_prints_the_last_entry(cluster: ProcessCluster, node: Node) -> None:
    node.terminate()
    output = shell(cluster, f"OLD={shlex.quote(str(node.directory))}\n" + first_block("recovery.md", "From a remaining node"))
    check_output("recovery.md", output.replace(node.node_id, "n2.example:12000", 1))


def test_verify_names_the_missing_file(cluster: ProcessCluster, node: Node) -> None:
    node.terminate()
    for path in (node.directory / "log").iterdir():
        path.unlink()
    check_output("damaged-files.md", shell(cluster, first_block("damaged-files.md", "Damaged files"), code=1))


def test_a_renewal_prints_the_replaced_files(cluster: ProcessCluster) -> None:
    shell(cluster, "hraft certs ca . && hraft certs node . n0.example --host n0.example")
    output = shell(cluster, "host=n0.example\n" + line_of("secrets.md", "hraft certs renew"))
    check_output("secrets.md", output.replace("\t", "  "))


@needs_program("curl")
def test_curl_reads_a_key_over_https(cluster: ProcessCluster) -> None:
    shell(cluster, first_block("tls.md", "TLS"))
    start, requests = text_of("tls.md").partition("    twist hraft ")[2].split("\n\n")[:2]
    *options, _ = start.replace("\\\n", "").replace("certs/", f"{cluster.folder}/certs/").split()
    node = cluster.node(*PATIENT, *options).start()
    node.wait_for_log("hraft started successfully")
    check_output("tls.md", shell(cluster, requests.replace("11000", str(node.http_port))))
