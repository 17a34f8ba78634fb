"""The programs of docs/use/client.md run through a `kill -9` of the leader, and so does that of docs/start/tutorial.md."""

import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.support.client_examples import PROGRAMS, example, no_usage_warnings, usage_warnings  # noqa: F401
from tests.support.processes import PATIENCE_SECONDS, ProcessCluster, wait_until

pytestmark = pytest.mark.integration


@pytest.mark.scenario("C1")
@pytest.mark.parametrize("program", PROGRAMS, ids=["asyncio", "blocking", "twisted"])
def test_a_program_survives_its_leader(cluster: ProcessCluster, program: str) -> None:
    """It finishes without an error, and each write was executed exactly once."""
    key = "web/counters/runs"
    assert f'"{key}"' in program, "the leader would be killed only after the program has ended"
    nodes = cluster.start(3)
    endpoints = ",".join(f"http://{node.http_address}" for node in nodes)
    environment = {**cluster.environment, "HRAFT_ENDPOINTS": endpoints}
    # However fast the program is, it makes its last hundred writes only after a line of input, and so after the kill.
    assert "str(number)" in program
    program = program.replace("str(number)", "input() if number == 400 else str(number)")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    running = subprocess.Popen([sys.executable, "-c", program], env=environment, text=True, **pipes)
    try:
        wait_until(lambda: int(nodes[0].get(key) or 0) > 20 or running.poll() is not None, "the program counts")
        cluster.leader().kill()
        assert running.poll() is None, running.stdout.read()
        output, _ = running.communicate("400\n", timeout=2 * PATIENCE_SECONDS)
    finally:
        running.kill()
    assert "counted to 500 in 500 writes\n" == output.partition("\n")[2]
    assert running.returncode == 0


def test_the_program_with_a_watch(hraft_node):
    """It prints the lines that the page shows."""
    program = example("use/client.md", "client.watch(")
    ending = program + '        if event.kind == "delete":\n            break\n'
    command = [sys.executable, "-c", ending]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert (done.returncode, done.stdout) == (0, "put b'web/tasks/1' ready\ndelete b'web/tasks/1' None\n"), done.stderr
    assert [] == usage_warnings(done.stderr)


@pytest.mark.scenario("C1")
def test_the_application_of_the_tutorial(cluster: ProcessCluster) -> None:
    """It survives the leader of the cluster, then its own leader. No number is missing or repeated."""
    nodes = cluster.start(3)
    environment = {**cluster.environment, "HRAFT_ENDPOINTS": ",".join(f"http://{node.http_address}" for node in nodes)}
    cluster.write_all({"web/settings/greeting": "Hi", "web/settings/pause_seconds": "0.01"})
    program = example("start/tutorial.md", "client.elect(")

    def number() -> int:
        return int(cluster.leader().get("greetings") or 0)

    def wait_for_more(count: int) -> None:
        aim = number() + count
        wait_until(lambda: number() >= aim, "the greetings continue")

    output = []
    with ExitStack() as copies:
        for name in ("Ann", "Bob"):
            command = [sys.executable, "-u", "-c", program, name]
            copy = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True)
            copies.callback(copy.kill)
            if name == "Ann":
                wait_for_more(5)
                ann = copy
        cluster.leader().kill()
        wait_for_more(5)
        ann.kill()
        output += ann.communicate()[0].splitlines()
        wait_for_more(5)
        copy.kill()
        output += copy.communicate()[0].splitlines()
    assert {line.partition(" ")[2] for line in output} == {"Hi, says Ann", "Hi, says Bob"}
    numbers = [int(line.partition(".")[0]) for line in output]
    # Ann may have been killed between a write and its greeting.
    missing = set(range(1, numbers[-1] + 1)) - set(numbers)
    assert len(missing) <= 1
    assert len(numbers) == len(set(numbers))
