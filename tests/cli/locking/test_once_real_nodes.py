"""Jobs that run once, with real nodes: the recipe for cron, the command, and permissions."""

import asyncio
import re
import shutil
import signal
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from hraft import AsyncioClient, BlockingClient, Credentials, Forbidden, Unavailable
from hraft.auth.users import hash_token, line_of
from hraft.kv.users import Rule, User
from tests.cli.locking.job_cases import fill
from tests.support.paths import ROOT
from tests.support.processes import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.long

RECIPES = (ROOT / "docs" / "use/jobs.md").read_text("utf-8")


def in_thread(function, *arguments):
    """The thread of a test may run a reactor."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function, *arguments).result()


def start(cluster, *words, program=("-m", "hraft")):
    endpoints = ",".join(node.http_address for node in cluster.nodes)
    return subprocess.Popen(
        [sys.executable, *program, *words],
        env={**cluster.environment, "HRAFT_ENDPOINTS": endpoints},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def ended(process):
    output = process.communicate(timeout=PATIENCE_SECONDS)
    return process.returncode, *output


def waiting_counts(node):
    return [lock["waiting_count"] for lock in node.ask("GET", "/v1/locks").json()["locks"]]


def test_the_recipe_with_30_workers_and_a_killed_leader(cluster):
    """Each day succeeds once, although the first attempt of each fails, and the workers are not in step."""
    cluster.start(3)
    names = {}
    exec(next(code for code in re.findall(r"```python\n(.*?)```", RECIPES, re.DOTALL) if "run_daily" in code), names)
    dues = [datetime(2027, 2, 26, 3, tzinfo=UTC) + timedelta(days=number) for number in range(6)]
    tried, done = set(), []

    async def work(day):
        if day not in tried:
            tried.add(day)
            raise KeyError(day)
        if len(done) == 2:
            await asyncio.to_thread(lambda: cluster.leader().kill())
        done.append(day)

    async def worker():
        async with AsyncioClient([node.http_address for node in cluster.nodes]) as client:
            for due in (*dues, dues[0]):
                while True:
                    try:
                        await names["run_daily"](client, "backup", due, work)
                        break
                    except KeyError, Unavailable:
                        pass

    async def workers():
        await asyncio.gather(*(worker() for _ in range(30)))

    in_thread(asyncio.run, workers())
    assert [due.date().isoformat() for due in dues] == done
    assert 2 == len(list(cluster.running()))


def test_the_crontab_and_its_checks_work_with_only_the_variables_of_cron(cluster, tmp_path):
    """The node has TLS and users. Only the addresses and the paths of the crontab are replaced."""
    programs, files = tmp_path / "bin", tmp_path / "app"
    programs.mkdir()
    (programs / "hraft").symlink_to(Path(sys.executable).with_name("hraft"))
    (programs / "backup").symlink_to(shutil.which("env"))
    setup = """umask 077; bin/hraft certs ca app && bin/hraft certs node app n0 --host localhost --host 127.0.0.1 &&
        bin/hraft users add app/users web --role write --write web/ --no-password &&
        bin/hraft users token app/users web > app/web.token"""
    subprocess.run(setup, shell=True, cwd=tmp_path, check=True)
    cluster.context = ssl.create_default_context(cafile=files / "ca.pem")
    tls = (f"--cert={files}/n0.pem", f"--key={files}/n0-key.pem", f"--cacert={files}/ca.pem")
    node = cluster.node("--inmem", *tls, f"--auth=file:{files}/users").start().wait_until_started()

    crontab = re.search(r"(    \w+=.*\n)*    0 3-6 \* \* \* .*", RECIPES)[0]
    crontab = re.sub(r"n\d\.example:11000", f"localhost:{node.http_port}", crontab)
    *assignments, job = crontab.replace("/usr/local/bin", str(programs)).replace("/etc/app", str(files)).splitlines()
    variables = {"PATH": "/usr/bin:/bin", "SHELL": "/bin/sh", "HOME": str(tmp_path), "LOGNAME": "web"}
    variables.update(line.strip().split("=") for line in assignments)

    def shell(line):
        return subprocess.run(["/bin/sh", "-c", line], env=variables, input="", capture_output=True, text=True)

    def from_page(start):
        return shell(re.search(rf"^    (hraft {start}.*)", RECIPES, re.MULTILINE)[1])

    def is_healthy():
        return 0 == from_page("once web/jobs/backup --period").returncode

    for _ in range(2):
        assert not is_healthy()
        done = shell(job.split(None, 5)[5])
        assert (0, "") == (done.returncode, done.stderr)
        period = re.search("HRAFT_PERIOD=(.*)", done.stdout)[1]
        assert f"web/jobs/backup\t{period}\t-\n" == from_page("once --show --prefix").stdout
        assert is_healthy()
        assert 0 == from_page("del").returncode

    migrate = "hraft once web/jobs/migration --period release-{} echo ran".format
    assert ["ran\n", ""] == [shell(migrate(42)).stdout for _ in range(2)]
    from_page("put")
    assert ["", "ran\n"] == [shell(migrate(number)).stdout for number in (41, 42)]

    for stored, expected in (("2001-01-01", False), ("2999-01-01", False), ("release-42", False), (period, True)):
        shell(f"hraft put web/jobs/backup/once {stored}")
        assert expected == is_healthy()
    for stored, expected_code in (("2001-01-01T00", 1), (shell("date -u +%FT%H").stdout.strip(), 0)):
        shell(f"hraft put web/jobs/report/once {stored}:00:00Z")
        assert expected_code == from_page("once web/jobs/report --every 1h --check").returncode
    node.kill()
    assert not is_healthy()


def test_the_command_prints_nothing_where_the_day_is_done(cluster):
    """Cron would send any output as a mail."""
    cluster.node("--inmem").start().wait_until_started()
    code, period, errors = ended(start(cluster, "once", "backup", "--every", "1d", "printenv", "HRAFT_PERIOD"))
    assert (0, "") == (code, errors)
    assert re.fullmatch(r"20\d\d-\d\d-\d\dT00:00:00Z\n", period)
    assert (0, "", "") == ended(start(cluster, "once", "backup", "--period", period.strip(), "echo", "again"))
    code, output, errors = ended(start(cluster, "once", "backup", "--period", "2001-01-01T00:00:00Z", "echo", "late"))
    assert (0, "", True) == (code, output, "skipped" in errors)
    code, output, errors = ended(start(cluster, "once", "backup", "--period", "2001", "echo", "other"))
    assert (5, "", True) == (code, output, "cannot be compared" in errors)


def test_other_machines_take_over(cluster):
    """The first command fails, the second loses its lock, the third succeeds, and the fourth does not run."""
    node = cluster.node("--inmem").start().wait_until_started()
    machines = []
    try:
        for number in range(4):
            machines.append(start(cluster, "once", "job", "--period", "1", "--", "sh", "-c", "echo runs; read code; exit $code"))
            wait_until(lambda number=number: [number] == waiting_counts(node), "it has joined")
        assert 1 == ended(start(cluster, "once", "job", "--period", "1", "--wait", "0", "true"))[0]
        machines[0].stdin.write("7\n")
        assert (7, "runs\n", "") == ended(machines[0])
        assert "runs\n" == machines[1].stdout.readline()
        assert 0 == ended(start(cluster, "lock", "--break", "job/once", "--yes"))[0]
        assert 6 == machines[1].wait(PATIENCE_SECONDS)
        machines[2].stdin.write("0\n")
        assert [(0, "runs\n", ""), (0, "", "")] == [ended(each) for each in machines[2:]]
    finally:
        for each in machines:
            with each:
                each.kill()


@pytest.fixture
def begin_job(cluster):
    """Starts a machine whose job prints a line, and succeeds when it has read one. The job has no "#!"."""
    job, machines = cluster.folder / "job", []
    job.write_text("echo runs; read line; exit 0\n")
    job.chmod(0o755)

    def begin(*options, **how):
        machines.append(start(cluster, "once", "billing", "--period", "2027-03", *options, "--", str(job), **how))
        wait_until(lambda: [len(machines) - 1] == waiting_counts(cluster.nodes[0]), "it has joined")
        if len(machines) == 1:
            assert "runs\n" == machines[0].stdout.readline()
        return machines[-1]

    yield begin
    for each in machines:
        with each:
            each.kill()


def finish_without_a_mark(machine):
    """Let the job succeed, and wait until the command says that it cannot mark it."""
    machine.stdin.write("\n")
    machine.stdin.flush()
    assert any("the job has run" in line for line in iter(machine.stderr.readline, ""))


def test_a_full_store_does_not_make_the_waiting_machines_repeat_the_job(cluster, begin_job):
    node = cluster.node("--inmem", "--quota-mib", "1").start().wait_until_started()
    machines = [begin_job() for _ in range(3)]
    fill(node)
    finish_without_a_mark(machines[0])
    assert 200 == node.ask("DELETE", "/v1/kv?prefix=f/").status
    assert [(0, "")] * 3 == [ended(each)[:2] for each in machines]


def test_a_node_that_is_down_when_the_job_ends_does_not_make_it_run_again(cluster, begin_job):
    node = cluster.node().start().wait_until_started()
    machines = [begin_job("--ttl", "60") for _ in range(2)]
    node.kill()
    finish_without_a_mark(machines[0])
    node.start()
    assert [(0, "")] * 2 == [ended(each)[:2] for each in machines]


def test_a_mark_that_fails_for_good_ends_as_a_lost_lock(cluster, begin_job):
    """The exit codes 3 and 5 would say that nothing was done."""
    node = cluster.node("--inmem").start().wait_until_started()
    machine = begin_job("--ttl", "5")
    node.kill()
    code, _, errors = ended(machine)
    assert 6 == code
    assert "the job has run" in errors.splitlines()[-1]


@pytest.mark.parametrize(("number", "is_full"), [(signal.SIGINT, True), (signal.SIGTERM, False)])
def test_a_signal_ends_the_wait_for_the_mark(cluster, begin_job, number, is_full):
    node = cluster.node("--inmem", "--quota-mib", "1").start().wait_until_started()
    machine = begin_job("--ttl", "600")
    fill(node) if is_full else node.kill()
    finish_without_a_mark(machine)
    machine.send_signal(number)
    assert 128 + number == ended(machine)[0]


#: Runs hraft with much more time for its last calls after a signal, so that a slow machine cannot miss that time.
PATIENT_HRAFT = """
import runpy
from hraft.cli.locking import command_runner

command_runner._LAST_CALLS_SECONDS *= 100
runpy.run_module("hraft", run_name="__main__")
"""


def test_a_signal_after_the_job_leaves_time_to_retry_the_mark(cluster, begin_job):
    node = cluster.node("--inmem", "--quota-mib", "1").start().wait_until_started()
    machine = begin_job(program=("-c", PATIENT_HRAFT))
    fill(node)
    finish_without_a_mark(machine)
    machine.terminate()
    assert 200 == node.ask("DELETE", "/v1/kv?prefix=f/").status
    assert 128 + signal.SIGTERM == ended(machine)[0]
    assert "2027-03" == node.get("billing/once")


def test_permissions_by_prefix(cluster, tmp_path):
    """The name of the job or lock, with a slash, is all that a user needs."""
    users = tmp_path / "users"
    users.touch(0o600)
    users.write_bytes(line_of(User("ada", "write", tokens=(hash_token("ada"),), rules=(Rule(b"billing/", "write"),))))
    node = cluster.node("--inmem", "--auth", f"file:{users}").start().wait_until_started()

    def use():
        with BlockingClient(node.http_address, credentials=Credentials.of_token("ada")) as client:

            def job(name):
                with client.once(name, "1") as is_mine:
                    return bool(is_mine)

            def share(_):
                with client.lock("billing", limit=2, raise_if_lost=True) as fence:
                    return fence.revision

            with ThreadPoolExecutor(20) as threads:
                assert 1 == sum(threads.map(job, ["billing"] * 20))
                assert 40 == len(set(threads.map(share, range(40))))
            with pytest.raises(Forbidden):
                job("other")
            with pytest.raises(Forbidden):
                client.lock("other", limit=2).acquire()

    in_thread(use)
