"""The scenarios of commands and of plain HTTP requests."""

import base64
import http.client
import json
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import AsyncGenerator, Callable
from contextlib import closing
from functools import partial
from itertools import islice

from benchmarks.client_calls import VALUE
from benchmarks.features.scenario import Call, Job, Scenario

_PROGRAMS = {
    "hraft": [sys.executable, "-m", "hraft"],
    "python": [sys.executable],
    # etcd 3.6 has moved `snapshot restore` from etcdctl to etcdutl.
    "etcdutl": [shutil.which("etcdutl") or "etcdctl"],
}


def _words(line: str, job: Job) -> list[str]:
    """Split a command line, and fill in its placeholders. The word KEYS stands for all keys of the job."""
    fields = {"key": job.key, "prefix": job.prefix, "file": job.file, "first": job.first_revision}
    # hraft's own revisions are one lower than those of etcd's API, and --since starts after its revision.
    program, *arguments = shlex.split(line.format(**fields, before=job.first_revision - 2))
    words = list(_PROGRAMS.get(program, [program]))
    for argument in arguments:
        words += job.keys if argument == "KEYS" else [argument]
    return words


def _run(words: list[str], stdin: str = "") -> None:
    ended = subprocess.run(words, input=stdin.encode(), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, check=False)
    if ended.returncode:
        raise RuntimeError(f"{' '.join(words[:8])} exited with code {ended.returncode}: {ended.stderr.decode()[-500:]}")


def command(line: str, stdin: Callable[[Job], str] = lambda job: "", after: str = "") -> Scenario:
    """Return a scenario that times the command `line`. The command `after` runs first, with the same input, and is not timed."""

    async def scenario(job: Job) -> AsyncGenerator[Call]:
        if after:
            _run(_words(after, job), stdin(job))
        yield partial(_run, _words(line, job), stdin(job))

    return scenario


def endless_command(line: str, lines_per_key: int) -> Scenario:
    """Return a scenario that reads a number of lines for each key from a command, and then ends it with SIGTERM."""

    def call(job: Job) -> None:
        expected_count = job.size * lines_per_key
        with subprocess.Popen(_words(line, job), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
            assert process.stdout
            lines = list(islice(process.stdout, expected_count))
            process.send_signal(signal.SIGTERM)
            process.stdout.read()
        assert len(lines) == expected_count, f"{line} ended early"

    async def scenario(job: Job) -> AsyncGenerator[Call]:
        yield partial(call, job)

    return scenario


def request(method: str, path: str, body: Callable[[Job], str] = lambda job: "", after_put: bool = False) -> Scenario:
    """Return a scenario that times a request on an open connection. With `after_put`, the job's key has a value of its size."""

    def send(connection: http.client.HTTPConnection, method: str, path: str, body: str) -> None:
        connection.request(method, path, body.encode() or None)
        response = connection.getresponse()
        content = response.read()
        if response.status >= 300:
            raise RuntimeError(f"{method} {path} failed with status {response.status}: {content[:500]!r}")

    async def scenario(job: Job) -> AsyncGenerator[Call]:
        with closing(http.client.HTTPConnection(job.address, timeout=60)) as connection:
            if after_put:
                send(connection, "POST", "/v3/kv/put", gateway_put(job))
            yield partial(send, connection, method, path.format(key=job.key, prefix=job.prefix, size=job.size), body(job))

    return scenario


def value(job: Job) -> str:
    return "v" * job.size


def transaction(job: Job) -> str:
    return json.dumps({"then": [{"put": {"key": key, "value": VALUE.decode()}} for key in job.keys]})


def etcdctl_transaction(job: Job) -> str:
    puts = "".join(f'put {key} "{VALUE.decode()}"\n' for key in job.keys)
    return f"\n{puts}\n\n"


def etcdctl_deletions(job: Job) -> str:
    deletions = "".join(f"del {key}\n" for key in job.keys)
    return f"\n{deletions}\n\n"


def json_file(job: Job) -> str:
    return json.dumps({f"k{number}": VALUE.decode() for number in range(job.size)})


def yaml_file(job: Job) -> str:
    return "".join(f"k{number}: {VALUE.decode()}\n" for number in range(job.size))


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def gateway_put(job: Job) -> str:
    return json.dumps({"key": _base64(job.key), "value": _base64(value(job))})


def gateway_get(job: Job) -> str:
    return json.dumps({"key": _base64(job.key)})


def gateway_list(job: Job) -> str:
    return json.dumps({"key": _base64(job.prefix), "range_end": _base64(job.prefix + "~")})


def gateway_transaction(job: Job) -> str:
    puts = [{"key": _base64(key), "value": _base64(VALUE.decode())} for key in job.keys]
    return json.dumps({"success": [{"request_put": put} for put in puts]})
