"""Runs `hosted_program.py` in a real host, stalls the node meanwhile, and judges the notes, the log and the exit status."""

import json
import re
import shutil
import signal
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import count, pairwise
from pathlib import Path

from hraft import BlockingClient
from tests.support.processes import PATIENCE_SECONDS, ProcessCluster, wait_until
from tests.support.programs import Program, WebServer
from tests.support.proxies import needs_nginx, nginx, plain_nginx
from tests.support.requirements import needs_library

NEEDS = [needs_nginx, *map(needs_library, ("celery", "gevent", "gunicorn", "pydantic", "uvicorn"))]
#: A renewal becomes due and times out within this time. After as much again, a lease without renewals has expired.
STALL_SECONDS = 1.8
TROUBLE = re.compile(r"Traceback|Fatal Python error|FATAL|exited with|was sent SIG(?!TERM)")
#: A signal handler can interrupt the constructor of the standard library's SocketIO. Newer Pythons report that its finalizer
#: then fails, which hraft cannot prevent.
_HALF_BUILT_SOCKET_FILE = re.compile(
    r"Exception ignored .*<socket\.SocketIO .*\n(?:(?:Traceback| ).*\n)*"
    r"AttributeError: 'SocketIO' object has no attribute '_sock'\n"
)


class Trial:
    """One run. Each host is a context manager that starts the work, and at its end stops the host as an operator does."""

    def __init__(self, cluster: ProcessCluster, url: str, stack: ExitStack) -> None:
        self.cluster, self.url, self.stack = cluster, url, stack
        self.programs: list[Program] = []
        self.loops = []

    def notes(self) -> list[list]:
        """Return the notes so far. Fail if anything is wrong already."""
        notes = [json.loads(line) for line in (self.cluster.folder / "notes").read_text().split("\n")[:-1]]
        faults = {words[1] for words in notes if words[0] == "fault"}
        assert not faults, "\n".join(sorted(faults))
        for program in self.programs:
            assert not TROUBLE.search(_HALF_BUILT_SOCKET_FILE.sub("", program.log())), program.log()
        for loop in self.loops:
            if loop.done():
                loop.result()
        return notes

    def wait_for(self, kind: str, wanted_count: int = 1, after: float | None = None) -> None:
        def is_noted():
            time.sleep(0.1)  # Reading the notes takes time from the host.
            return sum(words[0] == kind and (after is None or words[1] > after) for words in self.notes()) >= wanted_count

        wait_until(is_noted, f"the program notes {kind!r} {wanted_count} times", 2 * PATIENCE_SECONDS)

    def add(self, program):
        self.programs.append(self.stack.enter_context(program))
        return program

    def start(self, name: str, source: str, *words: str) -> Program:
        (self.cluster.folder / f"{name}.py").write_text(f"import hosted_program\n{source}\n")
        return self.add(Program(self.cluster, name, *(words or [name]), url=self.url))

    def rest(self) -> None:
        (self.cluster.folder / "rest").touch()

    @contextmanager
    def repeating(self, function, threads_count: int):
        """Call a function with one seed after the other, until the program rests."""

        def loop():
            while not (self.cluster.folder / "rest").exists():
                function(next(seeds))

        seeds = count()
        with ThreadPoolExecutor(threads_count) as threads:
            self.loops += [threads.submit(loop) for _ in range(threads_count)]
            try:
                yield
            finally:
                self.rest()


def expect_exit(status: int, program: Program) -> None:
    actual = program.process.wait(PATIENCE_SECONDS)
    assert status == actual, f"{program.name} has ended with the status {actual}:\n{program.log()}"


@contextmanager
def web_server(app: str, command: str, trial: Trial, first_line: str = ""):
    def ask(seed):
        status, body, _ = server.get(f"/{seed}")
        assert (200, f"/{seed}") == (status, body), f"the response to /{seed} is {status} {body}"

    source = f"{first_line}\nimport hosted_program\napp = hosted_program.{app}\n"
    server = trial.add(WebServer(trial.cluster, "service", source, *command.split(), workers_count=2, url=trial.url))
    wait_until(lambda: server.get("/first")[0], "the server responds")
    with trial.repeating(ask, 4):
        yield
    server.process.terminate()
    expect_exit(0, server)


@contextmanager
def celery(trial: Trial):
    command = "celery -A tasks worker --pool prefork --concurrency 3"
    worker = trial.start("tasks", "app = hosted_program.celery()", *command.split())
    trial.wait_for("soft limit", 12)  # Each limit that is signalled, but does not arrive, is noted as a fault.
    yield
    worker.process.terminate()
    expect_exit(0, worker)


@contextmanager
def processes(trial: Trial):
    parent = trial.start("parent", "if __name__ == '__main__': hosted_program.processes()")
    trial.wait_for("process", 4)
    yield
    (trial.cluster.folder / "end").touch()
    expect_exit(0, parent)


@contextmanager
def scripts(trial: Trial):
    with trial.repeating(lambda seed: expect_exit(7, trial.start(f"script{seed}", f"hosted_program.script({seed})")), 2):
        yield


GUNICORN = "gunicorn --bind 127.0.0.1:{port} --timeout 300"
PATCH = "from gevent import monkey; monkey.patch_all()"
HOSTS = {
    "gunicorn-threads": partial(web_server, "wsgi", f"{GUNICORN} --threads 3 --preload"),
    "gunicorn-gevent": partial(web_server, "wsgi", f"{GUNICORN} --worker-class gevent"),
    "gunicorn-gevent-preload": partial(web_server, "wsgi", f"{GUNICORN} --worker-class gevent --preload", first_line=PATCH),
    "uvicorn": partial(web_server, "asgi()", "uvicorn --port {port} --no-access-log"),
    "celery": celery,
    "multiprocessing": processes,
    "script": scripts,
}


def judge(cluster: ProcessCluster, host: str, *, has_proxy: bool, steps_count: int) -> Counter[str]:
    """Let the program make at least so many steps. Return how often it has noted what."""
    [node] = cluster.start(1, "--inmem")
    cluster.write_all({f"user/{number}": f"user/{number}" for number in range(50)})
    shutil.copy(Path(__file__).with_name("hosted_program.py"), cluster.folder)
    (cluster.folder / "notes").touch()
    with ExitStack() as stack:
        trial = Trial(cluster, stack.enter_context(nginx(cluster, plain_nginx(node))).url if has_proxy else "", stack)
        with HOSTS[host](trial):
            trial.wait_for("step", steps_count // 2)
            node.send_signal(signal.SIGSTOP)
            time.sleep(STALL_SECONDS)
            node.send_signal(signal.SIGCONT)
            trial.wait_for("step", 20, after=time.monotonic() + STALL_SECONDS)
            trial.wait_for("step", steps_count)
            trial.wait_for("held")  # On a slow machine, the time limits need more steps to grow long enough for a lock.
            trial.rest()
            with BlockingClient(node.http_address) as client:
                wait_until(lambda: not client.count("shared/"), "the lock is free, since no block runs")
        notes = trial.notes()
    holds = sorted(words[1:] for words in notes if words[0] == "held")
    for (fence, _, ended_at), (next_fence, began_at, _) in pairwise(holds):
        assert fence < next_fence and ended_at <= began_at, f"the holders with the fences {fence} and {next_fence} overlap"
    return Counter(words[0] for words in notes)


def run_case(cluster: ProcessCluster, url: str, case: str) -> None:
    """Run one of `host_cases.py`."""
    shutil.copy(Path(__file__).with_name("host_cases.py"), cluster.folder)
    with Program(cluster, "case", "host_cases", *case.split(), url=url) as program:
        expect_exit(0, program)
    log = _HALF_BUILT_SOCKET_FILE.sub("", program.log())
    assert "right\n" == log, log or "the program has printed nothing"


@contextmanager
def running_cases(folder: Path, fork_server):
    """Yield a function that runs a case, directly or behind nginx. All of them share a node."""

    def run(case: str, route: str = "nginx") -> None:
        try:
            run_case(cluster, proxy.url if route == "nginx" else "", case.format(node=node.process.pid))
        finally:
            node.send_signal(signal.SIGCONT)

    with closing(ProcessCluster(folder, fork_server=fork_server)) as cluster:
        [node] = cluster.start(1, "--inmem")
        with nginx(cluster, plain_nginx(node)) as proxy:
            yield run
