"""`hraft lab run` and the copy of its server, with real processes."""

import http.client
import json
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from random import Random
from threading import Event

import pytest

from tests.support import lab_snapshots
from tests.support.lab_students import SOLUTION, hraft, solution_with, switched
from tests.support.ports import free_port_block
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_posix

pytestmark = pytest.mark.long

RAFTS = {"solution": SOLUTION, "plain": switched(""), "optimized": switched("no-op eager fast-backtracking")}
RAFTS["snapshots"] = lab_snapshots.SOLUTION
NODES = (1, 2, 3)


class Lab:
    """The processes of one cluster. A node is identified by its number."""

    def __init__(self, folder):
        self.folder, self.port, self.processes = folder, free_port_block(20), {}
        self.program = ["-m", "hraft", "lab", "run"]

    def command(self, node, *options):
        return [sys.executable, *self.program, "raft.py", f"n{node}", "--port", str(self.port), *options]

    def start(self, *nodes):
        for node in nodes:
            with (self.folder / f"n{node}.out").open("ab") as output:
                self.processes[node] = subprocess.Popen(self.command(node), cwd=self.folder, stdout=output, stderr=output)

    def run(self, node, *options):
        command = self.command(node, *options)
        return subprocess.run(command, cwd=self.folder, capture_output=True, text=True, timeout=PATIENCE_SECONDS)

    def kill(self, *nodes):
        for node in nodes:
            self.processes[node].kill()
        for node in nodes:
            self.processes.pop(node).wait()

    def output(self):
        return "".join(path.read_text("utf-8") for path in self.folder.glob("*.out"))

    def ask(self, node, method, path, keys=None):
        connection = http.client.HTTPConnection("127.0.0.1", self.port + node, timeout=PATIENCE_SECONDS)
        try:
            connection.request(method, path, keys and json.dumps(keys))
            response = connection.getresponse()
            return response.status, response.read().decode()
        except OSError, http.client.HTTPException:
            return None, ""
        finally:
            connection.close()

    def try_write(self, *request):
        """Return the node that has acknowledged the write, or None."""
        return next((node for node in NODES if self.ask(node, *request)[0] == 200), None)

    def write(self, *request):
        return wait_until(lambda: self.try_write(*request), "a leader acknowledges the write")

    def has(self, node, key, value):
        status, text = self.ask(node, "GET", f"/key/{key}")
        return status == 200 and json.loads(text) == {key: value}

    def wait_for(self, key, value):
        wait_until(lambda: all(self.has(node, key, value) for node in self.processes), f"all nodes have {key}={value}")


@pytest.fixture
def lab(tmp_path):
    lab = Lab(tmp_path)
    yield lab
    lab.kill(*lab.processes)
    assert "Traceback" not in lab.output()


@pytest.mark.parametrize("name", RAFTS)
def test_the_walk_of_the_manual(lab, name):
    (lab.folder / "raft.py").write_text(RAFTS[name], "utf-8")
    lab.start(*NODES)
    lab.write("POST", "/key", {"user1": "batman", "user2": "robin"})
    leader = lab.write("DELETE", "/key/user2")
    lab.wait_for("user1", "batman")
    lab.wait_for("user2", "")

    def names_the_leader():
        leader = lab.write("DELETE", "/key/other")
        status, text = lab.ask(leader % 3 + 1, "DELETE", "/key/other")
        return status == 503 and f"the leader is n{leader}" in text

    wait_until(names_the_leader, "a follower names the leader")
    lab.kill(leader)
    for number in range(80):  # Together, these writes do not fit into one AMP value.
        lab.write("POST", "/key", {"large": f"{number:900}"})
    lab.start(leader)
    lab.wait_for("large", f"{79:900}")
    lab.kill(*NODES)
    lab.start(*NODES)
    lab.wait_for("large", f"{79:900}")
    lab.wait_for("user1", "batman")
    assert f"n{leader} is a leader in term" in lab.output()
    assert ':{"user2": null}' in lab.output()


@pytest.mark.parametrize("name", RAFTS)
def test_no_acknowledged_write_is_lost_when_nodes_are_killed(lab, name):
    (lab.folder / "raft.py").write_text(RAFTS[name], "utf-8")
    chance, acknowledged, is_over = Random(name), [], Event()

    def write(writer):
        for number in count():
            if is_over.wait(0.02):
                return
            if lab.try_write("POST", "/key", {f"{writer}{number}": "x"}):
                acknowledged.append(f"{writer}{number}")

    lab.start(*NODES)
    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write, writer) for writer in "ab"]
        try:
            for victims_count in chance.sample([1, 1, 2, 3], 4):
                goal = len(acknowledged) + 5
                wait_until(lambda goal=goal: len(acknowledged) >= goal, "writes are acknowledged")
                leader = lab.write("DELETE", "/key/other")
                victims = [leader, *(node for node in NODES if node != leader)][:victims_count]
                time.sleep(chance.uniform(0, 0.3))
                lab.kill(*victims)
                lab.start(*victims)
        finally:
            is_over.set()
    for writer in writers:
        writer.result()
    lab.write("POST", "/key", {"last": "x"})
    lab.wait_for("last", "x")
    assert [] == [(node, key) for node in NODES for key in acknowledged if not lab.has(node, key, "x")]


def test_the_copy_acknowledges_no_write_without_a_majority_and_guards_its_data(lab):
    (lab.folder / "raft.py").write_text(SOLUTION, "utf-8")
    hraft("lab", "new", "--server", lab.folder / "server.py")
    lab.program = ["server.py"]
    lab.start(1, 2)
    leader = lab.write("POST", "/key", {"a": "1"})
    lab.kill(3 - leader)
    status, text = lab.ask(leader, "POST", "/key", {"a": "2"})
    assert 504 == status
    assert "outcome is unknown" in text
    assert lab.has(leader, "a", "1")
    assert "is already running" in lab.run(leader, "--port", str(free_port_block(20))).stderr
    assert "cannot listen on port" in lab.run(leader, "--dir", "other").stderr
    lab.kill(leader)
    assert "created with --nodes 3" in lab.run(leader, "--nodes", "2").stderr


def test_an_exception_shows_the_lines_of_the_student_and_ends_the_node(lab):
    source = solution_with("self.votes = set()\n", "print('my output'); self.send('n9', None)\n")
    (lab.folder / "raft.py").write_text(source, "utf-8")
    result = lab.run(1)
    assert 1 == result.returncode
    assert "my output" in result.stdout
    assert "self.send('n9', None)" in result.stderr
    assert "server.py" not in result.stderr


@needs_posix
def test_ctrl_c_shows_the_line_of_an_endless_loop(lab):
    source = solution_with("self.votes = set()\n", "while True: print('looping'); __import__('signal').pause()\n")
    (lab.folder / "raft.py").write_text(source, "utf-8")
    lab.start(1)
    wait_until(lambda: "looping" in lab.output(), "the Raft is in its loop")
    lab.processes[1].send_signal(signal.SIGINT)
    assert 0 == lab.processes[1].wait(PATIENCE_SECONDS)
    assert "while True" in lab.output()
    assert "n1 has no saved state" in lab.output()
