"""Run clients of real nodes in threads."""

import functools
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from tests.support.processes import ProcessCluster


def in_thread(test: Callable[..., None]) -> Callable[..., None]:
    """Run a test in a thread, because pytest-twisted runs tests in the reactor, where BlockingClient refuses to block."""

    @functools.wraps(test)
    def run(**fixtures: Any) -> None:
        with ThreadPoolExecutor(1) as thread:
            thread.submit(test, **fixtures).result()

    return run


def endpoints(cluster: ProcessCluster) -> list[str]:
    """Return all nodes, running or not."""
    return [f"http://{node.http_address}" for node in cluster.nodes]
