"""Runs the examples of docs/integrate/application-servers.md in their hosts. test_uwsgi.py has that for uWSGI."""

import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager, suppress
from importlib.util import find_spec
from urllib.request import ProxyHandler, build_opener

import pytest

from tests.support import sample_programs
from tests.support.client_examples import TRIO_LOCK, example
from tests.support.preloaded import PATIENCE_SECONDS, start_node
from tests.support.processes import wait_until
from tests.support.requirements import needs, needs_library

PAGE = "integrate/application-servers.md"
SANIC = """
if __name__ == "__main__":
    import socket, sys
    app.run(sock=socket.socket(fileno=int(sys.argv[1])), single_process=True)
"""
STREAMLIT = """
import threading
from streamlit.testing.v1 import AppTest

app = AppTest.from_file("app.py", default_timeout=60)
for _ in range(25):
    assert "7" == app.run().text[0].value
print(sum(thread.name == "hraft-client" for thread in threading.enumerate()) < 5)
"""
NOTEBOOK = """
import pathlib
from IPython.core.interactiveshell import InteractiveShell

for _ in range(2):
    InteractiveShell.instance().run_cell(pathlib.Path("app.py").read_text()).raise_error()
"""
TRIO = """
import trio
from app import locked
from hraft import BlockingClient

async def main(client):
    async with locked(client, "gpu"):
        with trio.move_on_after(0.5) as waiting:
            async with locked(client, "gpu"):
                pass
    with trio.CancelScope() as holding:
        async with locked(client, "gpu"):
            holding.cancel()
            await trio.sleep_forever()
    print(waiting.cancelled_caught, await trio.to_thread.run_sync(client.count, "gpu/"))

with BlockingClient() as client:
    trio.run(main, client)
"""


def needs_host(name):
    return needs(name, find_spec(name), f"pip install {name}")


@pytest.fixture
def environment(cluster):
    folder = str(cluster.folder)
    return {**start_node(cluster, has_tls=False), "HOME": folder, "XDG_RUNTIME_DIR": folder}


@contextmanager
def serving(cluster, environment, listener, *arguments):
    """Run a server, which must end cleanly at SIGTERM."""
    command = [sys.executable, *arguments]
    with subprocess.Popen(
        command, cwd=cluster.folder, env=environment, pass_fds=[listener.fileno()], start_new_session=True
    ) as server:
        try:
            yield
            server.terminate()
            assert 0 == server.wait(PATIENCE_SECONDS)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)


@needs_library("gunicorn")
@needs_library("flask")
def test_gunicorn(cluster, environment):
    (cluster.folder / "app.py").write_text(example(PAGE, "Flask("))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        with (
            serving(cluster, environment, listener, "-m", "gunicorn", f"--bind=fd://{listener.fileno()}", "app:app"),
            build_opener(ProxyHandler({})).open(url, timeout=PATIENCE_SECONDS) as response,
        ):
            assert {"page_size": 7} == json.load(response)


@needs_host("sanic")
def test_the_stop_hook_of_sanic_revokes_the_lease(cluster, environment):
    (cluster.folder / "app.py").write_text(example(PAGE, "Sanic(") + SANIC)
    node = cluster.leader()

    def is_listed():
        return b"web/services/shop/" in node.ask("GET", "/v1/kv?prefix=web/services/").body

    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        serving(cluster, environment, listener, "app.py", str(listener.fileno())),
    ):
        wait_until(is_listed, "the key of the service")
    assert not is_listed()


@pytest.mark.parametrize(
    ("source", "program", "output"),
    [
        pytest.param(example(PAGE, "streamlit"), STREAMLIT, "True\n", marks=needs_host("streamlit"), id="streamlit"),
        pytest.param(example(PAGE, "training"), NOTEBOOK, "training\n" * 2, marks=needs_host("IPython"), id="notebook"),
        pytest.param(
            sample_programs.PROCESS_POOL, "exec(open('app.py').read())", "[7, 7]\n", marks=needs_host("joblib"), id="joblib"
        ),
        pytest.param(TRIO_LOCK, TRIO, "True 0\n", marks=needs_host("trio"), id="trio"),
    ],
)
def test_a_program(cluster, environment, source, program, output):
    (cluster.folder / "app.py").write_text(source)
    (cluster.folder / "program.py").write_text(program)
    command = [sys.executable, "program.py"]
    ended = subprocess.run(command, cwd=cluster.folder, env=environment, capture_output=True, text=True, check=False)
    assert (0, output) == (ended.returncode, ended.stdout), ended.stderr
