"""The examples of docs/use/workers.md on three real nodes, with TLS and a user who is limited to one prefix."""

import re
import shutil
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.support import certificates
from tests.support.client_examples import DOCS, example
from tests.support.paths import ROOT
from tests.support.processes import PATIENCE_SECONDS, PATIENT, wait_until
from tests.support.requirements import needs_posix
from tests.support.restores import Operator, secure

pytestmark = [pytest.mark.integration, needs_posix]

PAGE = (DOCS / "use/workers.md").read_text("utf-8")


@pytest.fixture
def shell(cluster, tmp_path):
    """Return a function that starts a shell script as the limited user, in a folder with copies of the recipes."""
    nodes = cluster.start(3, *secure(cluster), *PATIENT)
    admin = Operator(cluster.folder, *nodes)
    admin.run("users", "add", "web", "--no-password", "--role", "write", "--write", "web/")
    folder = tmp_path / "project"
    folder.mkdir()
    for name in ("pool.py", "work_queue.py", "barrier.py"):
        shutil.copy(ROOT / "examples" / name, folder)
    for name, line in (("python", f'"{sys.executable}"'), ("hraft", "python -m hraft")):
        (folder / name).write_text(f'#!/bin/sh\nexec {line} "$@"\n')
        (folder / name).chmod(0o755)
    environment = cluster.environment | {
        "PATH": f"{folder}:{cluster.environment['PATH']}",
        "HRAFT_ENDPOINTS": ",".join(f"https://{node.http_address}" for node in nodes),
        "HRAFT_CACERT": certificates.ca(),
        "HRAFT_TOKEN": admin.run("users", "token", "web").stdout.strip(),
    }
    with ExitStack() as stack:

        def start(script):
            process = subprocess.Popen(["sh", "-ec", script], cwd=folder, env=environment, stdout=subprocess.PIPE, text=True)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        start.folder = folder
        start.admin = admin
        yield start


def output_of(process, code=0):
    output, _ = process.communicate(timeout=3 * PATIENCE_SECONDS)
    assert code == process.returncode
    return output


def test_the_programs_print_what_the_page_shows(shell):
    sections = [section for section in PAGE.split("\n## ") if "```console" in section]
    assert 3 == len(sections)
    for section in sections:
        file_name = re.search(r"[Ss]ave this as `(.*?)`", section)[1]
        (shell.folder / file_name).write_text(re.search(r"```python\n(.*?)```", section, re.DOTALL)[1])
        lines = re.search(r"```console\n(.*?)```", section, re.DOTALL)[1].splitlines()
        output = output_of(shell("\n".join(line.removeprefix("$ ") for line in lines if line.startswith("$ "))))
        assert [line for line in lines if not line.startswith("$ ")] == output.splitlines()


def test_a_pool_of_workers_finishes_the_queue_although_one_is_killed(shell):
    (shell.folder / "worker.py").write_text(example("use/workers.md", "def on_gpu").replace("ttl_seconds=15", "ttl_seconds=5"))
    (shell.folder / "model.py").write_text(
        "import os, signal\n"
        "def train(gpu, payload):\n"
        "    if payload == b'3' and not os.path.exists('killed'):\n"
        "        open('killed', 'w').close()\n"
        "        os.kill(os.getpid(), signal.SIGKILL)\n"
        "    print(payload.decode(), flush=True)\n"
        "    return gpu\n"
    )
    for number in range(1, 7):
        output_of(shell(f"hraft put web/training/tasks/{number} {number}"))
    workers = [shell("exec python worker.py") for _ in range(3)]
    wait_until(lambda: 6 == len(output_of(shell("hraft ls web/models/ || true")).splitlines()), "all tasks are committed")
    for worker in workers:
        worker.kill()
    assert (shell.folder / "killed").exists()
    assert list("123456") == sorted("".join(worker.stdout.read() for worker in workers).split())


def test_a_rolling_deployment_stops_after_the_first_failure(shell):
    (shell.folder / "deploy-here").write_text(re.search(r"```sh\n(.*?)```", PAGE, re.DOTALL)[1])
    (shell.folder / "install").write_text('#!/bin/sh\necho "$HOST has $1"\n[ "$HOST" != bad ]\n')
    for name in ("deploy-here", "install"):
        (shell.folder / name).chmod(0o755)
    allow, deploy = re.findall(r"^    (hraft (?:put|lock) .*)", PAGE, re.MULTILINE)
    output_of(shell(allow))
    assert "good has 1.4\n" == output_of(shell(f"export HOST=good; {deploy}"))
    assert "bad has 1.4\n" == output_of(shell(f"export HOST=bad; {deploy}"), code=1)
    assert "" == output_of(shell(f"export HOST=later; {deploy}"), code=1)
    assert "" == output_of(shell(f"export HOST=later; {deploy.removesuffix('1.4')}"), code=2)

    output_of(shell(allow))
    (shell.folder / "install").write_text("#!/bin/sh\nkill -TERM $PPID\n")
    output_of(shell(deploy), code=1)
    output_of(shell("hraft get web/deploy/release"), code=1)


def test_a_worker_at_the_barrier_outlasts_a_restore(shell):
    source = example("use/workers.md", "wait_at_barrier").replace('"shard0"), worker(client, "shard1")', "sys.argv[1])")
    (shell.folder / "shard.py").write_text(f"import sys\n{source}")
    shell.admin.run("backup", "backup.jsonl")
    first = shell("exec python shard.py a")
    wait_until(
        lambda: 0 == shell.admin.attempt("get", "web/steps/loading/2-workers/worker-a").returncode, "the first worker waits"
    )
    preview = shell.admin.attempt("restore", "backup.jsonl")
    shell.admin.run("restore", "backup.jsonl", "--into", re.search(r"--into (\w+)", preview.stdout + preview.stderr)[1])
    assert "loading\nmerging\n" == output_of(shell("exec python shard.py b"))
    assert "loading\nmerging\n" == output_of(first)
