"""The commands and programs of the README, with real nodes."""

import codeop
import json
import re
import shlex
import subprocess
import sys
from functools import partial
from glob import glob
from pathlib import Path
from unittest.mock import ANY

import pytest

from tests.support.client_examples import example, examples, no_usage_warnings, usage_warnings  # noqa: F401
from tests.support.paths import ROOT
from tests.support.processes import PATIENCE_SECONDS, PATIENT, ProcessCluster, wait_until
from tests.support.requirements import needs_program

pytestmark = [pytest.mark.edge, pytest.mark.real_starts]

README = ROOT / "README.md"
[PROGRAM] = examples("../README.md")
CURL_AND_OUTPUT = re.compile(r"^    (curl .*?)(?: +# (.*))?$", re.MULTILINE)


def test_first_steps(cluster: ProcessCluster) -> None:
    """Three nodes that are started as in the tutorial have the same keys, and show each other."""
    node0 = cluster.node(*PATIENT).start().wait_until_started()
    assert node0.ask("POST", "/key", b'{"user1": "batman"}').status == 200
    reply = node0.ask("GET", "/key/user1")
    assert (200, {"user1": "batman"}) == (reply.status, reply.json())
    node1 = cluster.node(*PATIENT, join=[node0]).start()
    node2 = cluster.node(*PATIENT, join=[node0]).start()
    for node in (node1, node2):
        node.wait_until_started()
        node.wait_for_value("user1", "batman")
    assert node0.ask("POST", "/key", b'{"user2": "robin"}').status == 200
    for node in (node1, node2):
        node.wait_for_value("user2", "robin")
    assert node0.ask("DELETE", "/key/user1").status == 200
    for node in (node0, node1, node2):
        node.wait_for_value("user1", "")
    wait_until(lambda: len(node0.status()["followers"]) == 2, "it has two followers")
    status = node0.status()
    assert {"id": node0.node_id, "address": node0.raft_address} == status["me"] == status["leader"]
    assert {node1.node_id, node2.node_id} == {follower["id"] for follower in status["followers"]}


@needs_program("curl")
def test_readme_with_curl(cluster: ProcessCluster) -> None:
    """The requests of the README get the responses that are shown there."""

    def localised(command):
        for number, node in enumerate(nodes):
            command = command.replace(f":{11000 + number}", f":{node.http_port}").replace(
                f":{12000 + number}", f":{node.raft_port}"
            )
        return [word.replace("~", str(cluster.folder)) for word in shlex.split(command)]

    def prints(command, shown):
        return subprocess.check_output(localised(command), text=True) == shown

    text, nodes = README.read_text("utf-8"), [cluster.node() for _ in range(3)]
    for node, options in zip(nodes, re.findall(r"^    \.venv/bin/twist hraft (.*)", text, re.MULTILINE), strict=True):
        defaults = "" if "--haddr" in options else "--haddr localhost:11000 --raddr localhost:12000 "
        node.command = lambda options=defaults + options: [*cluster.twist, "hraft", *localised(options)]
        node.start().wait_until_started()
    commands = CURL_AND_OUTPUT.findall(text)
    assert len(commands) == 4
    for number, (command, shown) in enumerate(commands):
        if number == 2:
            grep, line = re.search(r"^    (grep .*)\n    # (.*)", text, re.MULTILINE).groups()
            [path] = glob(localised(grep)[-1])
            entries = [json.loads(each) for each in Path(path).read_text("utf-8").splitlines() if each]
            shown_command = json.loads(line)["command"]
            shown_command["by"][1] = ANY  # The time of the write.
            assert shown_command in [entry.get("command") for entry in entries]
            nodes[0].kill()
        wait_until(partial(prints, command, shown), command)  # A person is slower than the followers.
    wait_until(lambda: any("its vote for term" in node.log() for node in nodes), "a vote is logged")
    [endpoints] = localised(re.search(r"export HRAFT_ENDPOINTS=(.*)", text)[1])
    environment = {**cluster.environment, "HRAFT_ENDPOINTS": endpoints}
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM], env=environment, text=True, timeout=PATIENCE_SECONDS)
    assert "50 rows\n" == printed, "the program works without node0"


@needs_program("curl")
def test_hraftd_with_curl(cluster: ProcessCluster) -> None:
    """Requests of hraftd's README work with the default headers of the real curl."""
    node = cluster.node().start().wait_until_started()

    def curl(*arguments: str) -> bytes:
        return subprocess.run(["curl", "-sS", "--max-time", "20", *arguments], check=True, capture_output=True).stdout

    url = f"localhost:{node.http_port}"
    assert curl("-XPOST", f"{url}/key", "-d", '{"user1": "batman"}') == b""
    assert json.loads(curl("-XGET", f"{url}/key/user1")) == {"user1": "batman"}
    assert json.loads(curl(f"127.0.0.1:{node.http_port}/key/user1")) == {"user1": "batman"}
    assert curl("-XDELETE", f"{url}/key/user1") == b""
    assert json.loads(curl(f"{url}/key/user1")) == {"user1": ""}
    assert b"200" == curl("-o", "/dev/null", "-w", "%{http_code}", "-I", f"{url}/key/user1")


@needs_program("curl")
def test_the_guide_for_curl_prints_what_its_comments_show(hraft_node):
    page = (
        (ROOT / "docs" / "use/command-line.md")
        .read_text("utf-8")
        .partition("## A lock")[0]
        .replace("localhost:11000", hraft_node.url)
    )
    commands = CURL_AND_OUTPUT.findall(page)
    assert commands
    for command, shown in commands:
        assert shown in subprocess.check_output([*shlex.split(command), "--fail"], text=True)


def test_readme_programs(hraft_node):
    """The Python example of the README runs when pasted."""
    for printed in ["50 rows\n"] * 2:
        command = [sys.executable, "-c", PROGRAM]
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
        assert (done.returncode, done.stdout) == (0, printed), done.stderr
        assert [] == usage_warnings(done.stderr)


def test_a_wrong_setting_is_undone_without_a_warning(hraft_node, capfd):
    def hraft(line):
        return subprocess.check_output([sys.executable, "-m", "hraft", *line.split()], text=True, timeout=PATIENCE_SECONDS)

    hraft("put web/settings/colour green")
    hraft("put web/settings/colour red")
    revision = hraft("history web/settings/colour").split()[0]
    hraft(f"undo web/settings/colour {revision}")
    assert "green" == hraft("get web/settings/colour").strip()
    assert "counter" not in capfd.readouterr().err


def test_the_test_of_the_manual_passes_and_crashes_the_leader_in_the_middle(hraft_cluster):
    source = example("use/testing.md", "visits").replace(
        "        cluster.crash(", "        assert not visits.done()\n        cluster.crash("
    )
    names = {}
    exec(source, names)
    [test] = [value for name, value in names.items() if name.startswith("test_")]
    test(hraft_cluster)


@pytest.mark.not_in_production(reason="the example has no login")
def test_the_example_of_the_index(hraft_node):
    program = example("index.md", "greeting").replace('"localhost:11000"', "")
    assert "hello\n" == subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout


@pytest.mark.not_in_production(reason="the page shows the revisions of a fresh store")
def test_the_page_of_concepts_prints_what_its_comments_show(hraft_node):
    program = "\n".join(examples("start/concepts.md"))
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert re.findall(r"^ *print\(.*  # (.*)$", program, re.MULTILINE) == done.stdout.splitlines(), done.stderr
    assert [] == usage_warnings(done.stderr)


def test_each_block_of_the_page_of_concepts_can_be_pasted_into_a_prompt():
    for block in examples("start/concepts.md"):
        pending = []
        for line in [*block.splitlines(), ""]:
            pending.append(line)
            # This raises SyntaxError if no empty line ends an indented block.
            if codeop.compile_command("\n".join(pending)):
                pending.clear()
        assert pending == []
