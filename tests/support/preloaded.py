"""Starts `gunicorn --preload` with an application that creates a mirror when it is imported, and checks each worker."""

import json
import os
import signal
import socket
import ssl
import subprocess
import sys
from contextlib import suppress

from tests.support import certificates
from tests.support.processes import ProcessCluster

MODELS = {
    "dataclass": "from dataclasses import dataclass\n@dataclass\nclass Settings:",
    "pydantic": "from pydantic import BaseModel\nclass Settings(BaseModel):",
}
APPLICATION = """
import json, os, signal
from hraft import BlockingClient
{definition}
    page_size: int

settings = BlockingClient().mirror("web/settings/", model=Settings)

def application(environment, start_response):
    try:
        "example.org".encode("idna")  # As the routing of Flask does.
        found = settings.value.page_size
    except Exception as error:
        found = repr(error)
    start_response("200 OK", [])
    yield json.dumps([os.getpid(), found]).encode() + b"\\n"
    signal.pause()  # So another worker gets the next request.
"""
WORKERS_COUNT = 2
PATIENCE_SECONDS = 20


def start_node(cluster: ProcessCluster, has_tls: bool) -> dict[str, str]:
    """Start a node with web/settings/page_size, and return the environment of its clients."""
    environment, options = dict(cluster.environment), []
    if has_tls:
        made = certificates.node("localhost")
        options = [f"--cert={made.certificate}", f"--key={made.key}", f"--cacert={certificates.ca()}"]
        cluster.context = ssl.create_default_context(cafile=certificates.ca())
        environment["HRAFT_CACERT"] = certificates.ca()
    node = cluster.node("--inmem", *options).start().wait_until_started()
    cluster.write("web/settings/page_size", "7")
    return {**environment, "HRAFT_ENDPOINTS": f"{'https' if has_tls else 'http'}://{node.http_address}"}


def check_starts(cluster: ProcessCluster, model: str, has_tls: bool, starts_count: int) -> None:
    """Fail at the first start that leaves a broken worker."""
    environment = start_node(cluster, has_tls)
    (cluster.folder / "preloaded.py").write_text(APPLICATION.format(definition=MODELS[model]))
    for number in range(starts_count):
        found = _ask_each_worker(cluster, environment)
        assert [7] * WORKERS_COUNT == list(found.values()), f"start {number + 1}: {found}"


def _ask_each_worker(cluster: ProcessCluster, environment: dict[str, str]) -> dict[int, object]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        options = ["--preload", "--workers", str(WORKERS_COUNT), "--bind", f"fd://{listener.fileno()}", "--log-level", "warning"]
        with subprocess.Popen(
            [sys.executable, "-m", "gunicorn", *options, "preloaded:application"],
            cwd=cluster.folder,
            env={**environment, "HOME": str(cluster.folder), "XDG_RUNTIME_DIR": str(cluster.folder)},
            pass_fds=[listener.fileno()],
            start_new_session=True,
        ) as server:
            try:
                return _responses(listener.getsockname())
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(server.pid, signal.SIGKILL)


def _responses(address: tuple[str, int]) -> dict[int, object]:
    """Return what each worker responds. One that hangs ends this with a TimeoutError."""
    found = {}
    for _ in range(WORKERS_COUNT):
        with socket.create_connection(address, PATIENCE_SECONDS) as connection, connection.makefile("rb") as response:
            connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
            pid, value = json.loads(next((line for line in response if line.startswith(b"[")), b'[0, "no response"]'))
        found[pid] = value
    return found
