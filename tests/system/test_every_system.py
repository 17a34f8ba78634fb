"""Real nodes and commands, with nothing that only one operating system has. These also run under Wine."""

import os
import re
import signal
import socket
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.protocol import Factory
from twisted.logger import capturedLogs

from hraft import BlockingClient
from hraft.errors import DirectoryUnusable
from hraft.net.addresses import parse_listening
from hraft.net.sockets import listen
from hraft.operating_system import IS_POSIX
from hraft.storage.directory import lock_directory
from hraft.storage.files import LocalFileSystem, replace_file
from tests.support.ports import free_ports
from tests.support.processes import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.long, pytest.mark.real_starts, pytest.mark.usefixtures("may_block")]


def python(*words, code=0):
    done = subprocess.run([sys.executable, *map(str, words)], input="", capture_output=True, encoding="utf-8", timeout=120)
    assert done.returncode == code, done.stdout + done.stderr
    assert "Traceback" not in done.stderr
    return done.stdout + done.stderr


def hraft(*words, code=0):
    return python("-m", "hraft", *words, code=code)


def kill(node):
    """Wine's server can keep the ports of any program that is killed during `select`. Then the node moves to new ones."""
    node.kill()
    if "WINEPREFIX" in os.environ and node.is_listening():
        node.http_port, node.raft_port = free_ports(2)


def test_three_nodes_count_exactly_through_a_killed_leader_a_snapshot_and_a_restart(cluster):
    nodes = cluster.start(3, "--snapshot-entries", "20", "--election-timeout", "1500")
    with BlockingClient([node.http_address for node in nodes], deadline_seconds=120) as client, ThreadPoolExecutor(2) as pool:
        leader = cluster.leader()
        counts = [pool.submit(client.increment, "count") for _ in range(100)]
        counts[30].result()
        kill(leader)
        assert sorted(count.result() for count in counts) == list(range(1, 101))
        leader.start().wait_for_value("count", "100")
        for node in nodes:
            kill(node)
        for node in nodes:
            node.start()
        assert client.increment("count") == 101
    for node in nodes:
        node.wait_for_value("count", "101")
        assert "Traceback" not in node.log()
        assert list((node.directory / "snapshots").glob("*.jsonl"))
        assert node.log_of_process().count("power failure") == (not IS_POSIX)


@pytest.mark.not_in_production(reason="needs the process of a single node")
def test_a_node_has_its_directory_and_its_port_for_itself_until_an_orderly_stop(hraft_node, tmp_path):
    for _ in ("in the process of the fixture", "in its own"):
        assert "in use by another process" in hraft("log", "verify", hraft_node.directory, code=5)
        hraft_node.stop()
        assert abs(hraft_node._process.returncode) in (0, signal.SIGTERM)
        assert b"stopping" in hraft_node.log_path.read_bytes()[hraft_node._log_begin :]
        hraft("log", "verify", hraft_node.directory)
        hraft_node.start()
    taken = ["--haddr", hraft_node.url.removeprefix("http://"), "--raddr", "localhost:0"]
    assert "another process uses this port" in hraft("serve", *taken, tmp_path / "other", code=1)


def test_keys_and_values_arrive_as_they_are_passed(hraft_node):
    with BlockingClient() as client:
        for word in ("pa$$word", "*", "~/%PATH% Łódź"):
            hraft("put", word, word)
            assert client.get(word).text == word
    assert "Łódź" in hraft("ls")


@pytest.mark.parametrize("command", [["lock", "job"], ["once", "job", "--every", "1h"]])
def test_a_command_with_a_lock_runs_or_is_refused(hraft_node, command):
    printed = hraft(*command, "--", sys.executable, "-c", "print(6 * 7)", code=0 if IS_POSIX else 2)
    assert ("42" if IS_POSIX else "WSL") in printed


REFUSED = """
import asyncio, sys, hraft
from twisted.internet import task

async def ask(kind):
    async with kind(sys.argv[1]) as client:
        try:
            await client.get("a")
        except hraft.Unavailable as error:
            print(error)

try:
    hraft.BlockingClient(sys.argv[1]).get("a")
except hraft.Unavailable as error:
    print(error)
asyncio.run(ask(hraft.AsyncioClient))
task.react(lambda _: ask(hraft.TwistedClient))
"""


def test_each_client_says_that_a_connection_was_refused():
    lines = python("-c", REFUSED, f"localhost:{free_ports(1)[0]}").splitlines()
    assert [line.rpartition(": ")[2] for line in lines if line.startswith("no node can be reached")] == ["connection refused"] * 3


#: A test has no keyboard. So this raises the signal of Ctrl-C, or ends the process, when a file appears.
DEV = """
import os, signal, sys, threading, time
from hraft.__main__ import main

def wait():
    while not os.path.exists("now"):
        time.sleep(0.1)
    %s

threading.Thread(target=wait, daemon=True).start()
main()
"""


def test_ctrl_c_stops_a_node_in_an_orderly_way(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    cluster.twist = [sys.executable, "-c", "import sys; sys.argv[1] = 'serve'" + DEV % "signal.raise_signal(signal.SIGINT)"]
    [node] = cluster.start(1)
    (tmp_path / "now").touch()
    assert abs(node.wait_for_exit()) in (0, signal.SIGINT)
    assert "stopping" in node.log()


def is_unlocked(directory):
    with suppress(DirectoryUnusable):
        os.close(lock_directory(directory, os.O_RDWR))
        return True
    return False


@pytest.mark.parametrize(("end", "code"), [("signal.raise_signal(signal.SIGINT)", 0), ("os._exit(9)", 9)])
def test_the_nodes_of_dev_end_with_it(tmp_path, end, code):
    def read_until(words):
        text = ""
        while words not in text:
            line = dev.stdout.readline()
            assert line, text
            text += line
        return text

    streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen([sys.executable, "-c", DEV % end, "dev", "my data"], cwd=tmp_path, text=True, **streams) as dev:
        try:
            [endpoints] = re.findall(r"HRAFT_ENDPOINTS\W+([^'\s]+)", read_until("Ctrl-C"))
            for words in () if code else ("node0 was killed", "node0 is running again"):
                print("0", file=dev.stdin, flush=True)
                read_until(words)
                hraft("-e", endpoints, "put", "a", "1")
            (tmp_path / "now").touch()
            assert dev.wait(PATIENCE_SECONDS) == code
        finally:
            dev.kill()
    for directory in (tmp_path / "my data" / f"node{number}" for number in range(3)):
        wait_until(lambda directory=directory: is_unlocked(directory), "the node has ended")
        assert ("parent process has ended" in directory.with_suffix(".log").read_text("utf-8")) == bool(code)


def test_threads_read_a_file_that_is_renamed_and_removed_while_it_is_open(tmp_path):
    """Compaction does that to the files that a follower still gets."""
    disk = LocalFileSystem()
    with closing(disk.create(f"{tmp_path}/a")) as file, ThreadPoolExecutor(4) as pool:
        file.write(0, bytes(range(256)))
        disk.rename(f"{tmp_path}/a", f"{tmp_path}/b")
        disk.remove(f"{tmp_path}/b")
        assert disk.listdir(str(tmp_path)) == []
        replace_file(disk, str(tmp_path), "b", b"new")
        assert b"".join(pool.map(lambda offset: file.read(offset % 256, 1), range(2560))) == bytes(range(256)) * 10
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"b": b"new"}


def test_a_removal_waits_for_another_program_that_reads_the_file(tmp_path, monkeypatch):
    def pause(seconds):
        pauses.append(seconds)
        if sum(pauses) > 20:
            reader.close()

    pauses = []
    monkeypatch.setattr("time.sleep", pause)
    with (tmp_path / "a").open("w") as reader:
        LocalFileSystem().remove(f"{tmp_path}/a")
    assert list(tmp_path.iterdir()) == []


@pytest_twisted.ensureDeferred
async def test_a_connection_that_is_reset_before_it_is_accepted_is_no_error():
    factory = Factory()
    factory.buildProtocol = lambda address: None
    listener = listen(reactor, parse_listening("127.0.0.1:0"), factory)
    with socket.create_connection(("127.0.0.1", listener.port)) as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii" if IS_POSIX else "hh", 1, 0))
    with capturedLogs() as events:
        listener._ports[0].doRead()
    await listener.stop()
    assert events == []
