"""Other programs that use a cluster of real nodes, such as web servers with their workers."""

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from urllib.error import HTTPError, URLError
from urllib.request import urlopen

from tests.support.client_threads import endpoints
from tests.support.ports import free_ports
from tests.support.processes import PATIENCE_SECONDS, ProcessCluster


class Program:
    """`python -m WORDS` in the folder of the cluster, with its nodes in HRAFT_ENDPOINTS, or the `url` of a proxy."""

    def __init__(self, cluster: ProcessCluster, name: str, *words: str, url: str = "") -> None:
        self.name = name
        self.log_path = cluster.folder / f"{name}.log"
        folder = str(cluster.folder)
        variables = {"HRAFT_ENDPOINTS": url or ",".join(endpoints(cluster)), "HOME": folder, "CACHE_DIRECTORY": folder}
        with self.log_path.open("wb") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", *words],
                cwd=cluster.folder,
                env={**cluster.environment, **variables},
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def __enter__(self):
        return self

    def __exit__(self, error_type, *_) -> None:
        status = self.process.poll()
        self.kill()
        if error_type is not None:  # pytest shows this with the failure.
            sys.stdout.write(f"--- the exit status of {self.name} was {status}\n")

    def log(self) -> str:
        return self.log_path.read_text("utf-8", "replace")

    def kill(self) -> None:
        """End the program with all its workers."""
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


class WebServer(Program):
    """gunicorn or uvicorn, for the `app` in `source`. `command` can have `{port}`."""

    def __init__(self, cluster: ProcessCluster, name: str, source: str, *command: str, workers_count: int, url: str = "") -> None:
        (cluster.folder / f"{name}.py").write_text(source)
        [self.port] = free_ports(1)
        words = [word.format(port=self.port) for word in command]
        super().__init__(cluster, name, *words, "--workers", str(workers_count), f"{name}:app", url=url)

    def get(self, view: str):
        """Return the status, the body and the headers of a response; no status if the server does not listen."""
        try:
            with urlopen(f"http://127.0.0.1:{self.port}{view}", timeout=PATIENCE_SECONDS) as response:
                return response.status, json.load(response), response.headers
        except HTTPError as error:
            with error:
                return error.code, None, error.headers
        except URLError, ConnectionError:
            return None, None, None
