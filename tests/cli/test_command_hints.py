"""Commands print their own hints, and not the client's warnings about the same mistakes, which are meant for Python programs."""

import subprocess
import sys

import pytest

from hraft import limits
from tests.support.processes import PATIENCE_SECONDS
from tests.support.requirements import needs_posix

pytestmark = pytest.mark.integration


@pytest.fixture
def node(cluster):
    return cluster.node("--inmem").start().wait_until_started()


def messages(node, *words):
    command = [sys.executable, "-m", "hraft", *words]
    environment = {**node.cluster.environment, "HRAFT_ENDPOINTS": f"http://{node.http_address}"}
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS).stderr.splitlines()


@needs_posix
def test_a_pattern_or_a_folder_gets_only_the_hint_of_the_command(node):
    revision = node.ask("PUT", "/v1/kv/first", b"1").json()["revision"]
    node.ask("POST", "/key", {"a/": "1"})
    commands = [
        ("ls", "a/*"),
        ("del", "--prefix", "a/*"),
        ("watch", "a/", "--since", str(revision), "--count", "1", "--", "true"),
        ("watch", "--prefix", "a/*", "--reload", "--count", "1", "--", sys.executable, "-m", "hraft", "put", "a/*", "1"),
    ]
    printed = [messages(node, *words) for words in commands]
    assert [[True]] * len(commands) == [["use: hraft" in line for line in lines] for lines in printed], printed


def test_an_export_of_several_pages_gets_no_warning(node):
    for part in "ab":
        pairs = {f"{part}{number}": "1" for number in range(limits.PAGE_KEYS_DEFAULT_COUNT)}
        assert 200 == node.ask("POST", "/key", pairs).status
    assert [] == messages(node, "export")
