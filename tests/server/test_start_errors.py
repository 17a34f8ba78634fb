"""Errors at startup: one clear line on stderr, without a traceback.

The exit status is 1 if the next start may succeed, and 78 if an operator has to correct something first.
"""

import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.pid_namespace import as_process_1, pid_of_process_1
from tests.support.ports import free_ports
from tests.support.processes import PATIENCE_SECONDS, ProcessCluster, wait_until

pytestmark = pytest.mark.long


def refused(cluster: ProcessCluster, *arguments: str) -> tuple[int, str]:
    """Run `twist hraft`, on free ports by default. Return its exit status and the last line of its output."""
    http_port, raft_port = free_ports(2)
    ports = [f"--haddr=localhost:{http_port}"] if "--haddr" not in "".join(arguments) else []
    ports += [f"--raddr=localhost:{raft_port}"] if "--raddr" not in "".join(arguments) else []
    command = [*cluster.twist, "hraft", *ports, *arguments]
    done = subprocess.run(command, env=cluster.environment, capture_output=True, text=True, timeout=150, stdin=subprocess.DEVNULL)
    assert "Traceback" not in done.stderr + done.stdout
    lines = done.stderr.strip().splitlines()
    assert len(lines) == 1, done.stderr
    assert lines[0].startswith("hraft: ")
    return done.returncode, lines[0]


@pytest.mark.parametrize(
    ("arguments", "part"),
    [
        (["--haddr", "nonsense", "data"], "--haddr: bad address 'nonsense'"),
        (["--snapshot-entries", "-1", "data"], "--snapshot-entries -1"),
        (["--nonesuch"], "not recognized"),
        (["--log-level", "debug", "data"], "write it before hraft: twist --log-level VALUE hraft"),
        (["data", "--log-file=log"], "write it before hraft: twist --log-file VALUE hraft"),
        (["--react", "poll", "data"], "write it before hraft: twist --reactor VALUE hraft"),
        ([], "no data directory"),
    ],
)
def test_wrong_options(cluster: ProcessCluster, arguments: list[str], part: str) -> None:
    """Exit status 64, EX_USAGE in sysexits.h."""
    code, line = refused(cluster, *arguments)
    assert code == 64
    assert part in line


@pytest.mark.parametrize("which", ["--haddr", "--raddr"])
def test_port_in_use(cluster: ProcessCluster, tmp_path: Path, which: str) -> None:
    """Either port is in use; the data directory can be used at the next start."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"localhost:{taken.getsockname()[1]}"
        code, line = refused(cluster, which, address, str(tmp_path / "data"))
    assert code == 1
    assert f"cannot listen on {address}" in line
    assert "in use" in line
    assert which in line


@pytest.mark.parametrize("program", [("twisted", "hraft"), ("hraft", "serve")])
def test_a_reload_does_not_end_a_node_that_is_still_imported(cluster, program):
    script = f"""
import runpy, signal, sys
sys.addaudithook(lambda event, arguments: event == "import" and arguments[0] == "klein" and signal.raise_signal(signal.SIGHUP))
sys.argv[1:] = [{program[1]!r}, "--haddr", "nowhere:port", "--inmem"]
runpy.run_module({program[0]!r}, run_name="__main__")
"""
    ended = subprocess.run([sys.executable, "-c", script], env=cluster.environment, capture_output=True, text=True)
    assert "nowhere:port" in ended.stdout + ended.stderr


@pytest.mark.parametrize("program", [("twisted", "hraft"), ("hraft", "serve")])
def test_process_1_ends_on_sigterm_while_it_starts(cluster: ProcessCluster, tmp_path: Path, program: tuple[str, str]) -> None:
    """In a container, a signal without a handler is lost. The start hangs here, because the access log is a pipe."""
    unshare = as_process_1()
    os.mkfifo(tmp_path / "pipe")
    command = [*unshare, sys.executable, "-m", *program, "--inmem", f"--access-log={tmp_path / 'pipe'}"]
    with subprocess.Popen(command, env=cluster.environment, stdin=subprocess.DEVNULL) as parent:
        try:
            node_pid = pid_of_process_1(parent)
            # The log has a thread of its own, which is started after all imports.
            wait_until(lambda: len(os.listdir(f"/proc/{node_pid}/task")) > 1, "the node is starting")
            os.kill(node_pid, signal.SIGTERM)
            assert 143 == parent.wait(PATIENCE_SECONDS)
        finally:
            parent.kill()


def test_unresolvable_host(cluster: ProcessCluster, tmp_path: Path) -> None:
    """The host name does not resolve."""
    code, line = refused(cluster, "--haddr", "nonesuch.invalid:17777", str(tmp_path / "data"))
    assert code == 1
    assert "'nonesuch.invalid' does not resolve" in line


def test_file_instead_of_a_directory(cluster: ProcessCluster, tmp_path: Path) -> None:
    """The path is not a directory."""
    (tmp_path / "data").write_text("not a directory")
    code, line = refused(cluster, str(tmp_path / "data"))
    assert code == 78
    assert str(tmp_path / "data") in line


def test_no_such_parent(cluster: ProcessCluster, tmp_path: Path) -> None:
    """The path is below a file."""
    (tmp_path / "file").write_text("")
    code, line = refused(cluster, str(tmp_path / "file" / "data"))
    assert code == 1
    assert str(tmp_path / "file" / "data") in line


def test_read_only_directory(cluster: ProcessCluster, tmp_path: Path) -> None:
    """The directory is not writable. Root can write everywhere except in the file systems of the kernel."""
    read_only = Path("/proc/hraft-data") if os.geteuid() == 0 else tmp_path / "data"
    if os.geteuid() != 0:
        read_only.mkdir(mode=0o500)
    code, line = refused(cluster, str(read_only))
    assert code == 1
    assert f"{read_only} cannot be used as a data directory" in line


@pytest.mark.scenario("D22")
def test_directory_in_use(cluster: ProcessCluster) -> None:
    """A second process cannot use the same directory, and the first one continues."""
    node = cluster.node().start().wait_until_started()
    code, line = refused(cluster, str(node.directory))
    assert code == 1
    assert "in use" in line
    assert node.set("a", "1").status == 200


@pytest.mark.scenario("D7")
def test_corrupt_log(cluster: ProcessCluster) -> None:
    """Damage before the last write may affect acknowledged data: nothing is changed, and the error contains the position."""
    node = cluster.node().start().wait_until_started()
    for number in range(20):
        assert node.set(f"key{number}", "v").status == 200
    node.kill()
    segment = max((node.directory / "log").glob("*.jsonl"))
    data = bytearray(segment.read_bytes())
    where = data.index(b"key3")
    data[where] ^= 1
    segment.write_bytes(bytes(data))
    code, line = refused(cluster, f"--raddr={node.raft_address}", str(node.directory))
    assert code == 78
    assert str(segment) in line
    assert segment.read_bytes() == bytes(data)


@pytest.mark.scenario("D21")
def test_newer_format(cluster: ProcessCluster) -> None:
    """A directory of a later release is not changed."""
    node = cluster.node().start().wait_until_started()
    node.kill()
    identity = node.directory / "node.json"
    identity.write_bytes(identity.read_bytes().replace(b'"format":2', b'"format":99'))
    code, line = refused(cluster, f"--raddr={node.raft_address}", str(node.directory))
    assert code == 78
    assert "99" in line


def test_another_id(cluster: ProcessCluster) -> None:
    """A directory belongs to the same node permanently."""
    node = cluster.node("--id", "node0").start().wait_until_started()
    node.kill()
    code, line = refused(cluster, "--id", "node7", str(node.directory))
    assert code == 78
    assert "node0" in line
    assert "node7" in line


def test_serve_takes_the_options_of_twist_anywhere_but_needs_their_value(cluster):
    command = [sys.executable, "-m", "hraft", "serve", "--inmem", "--log-level"]
    ended = subprocess.run(command, env=cluster.environment, capture_output=True, text=True, timeout=150)
    assert "write it in full, with its value: --log-level VALUE" in ended.stderr
