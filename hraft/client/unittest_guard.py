"""Keeps the tests of unittest and Django from writing to the real cluster.

Their runners do not load the pytest plugin, so `isolation.py` cannot redirect their clients to a test node.
"""

import os
import sys
from collections.abc import Iterable
from typing import Any

from msgspec import json

from hraft.client.wire.messages import Request


def check_write(endpoints: str, urls: Iterable[str], request: Request) -> None:
    """Raise RuntimeError if a running test suite would write to another machine.

    `endpoints` is the value of HRAFT_ENDPOINTS that the client has read, and `urls` are the addresses in that value.
    """
    # Each runner registers its result in this private mapping, so other programs only pay for two lookups.
    if not getattr(sys.modules.get("unittest.signals"), "_results", None):
        return
    if os.environ.get("HRAFT_TEST_ENDPOINTS") == endpoints or _are_local(urls) or not _is_suite_running():
        return
    if request.path == "/v1/txn" and _only_reads(json.decode(request.body or b"{}")):
        return
    raise RuntimeError(
        f"a test would write to the cluster at {endpoints}, so the write was not sent: run the tests with pytest, which starts "
        f"a test node, or if tests may write to that cluster, set HRAFT_TEST_ENDPOINTS={endpoints}"
    )


def _are_local(urls: Iterable[str]) -> bool:
    from urllib.parse import urlsplit

    from hraft.net.addresses import Address, is_loopback

    return all(is_loopback(str(Address(urlsplit(url).hostname or "", 1))) for url in urls)


def _only_reads(transaction: dict[str, Any]) -> bool:
    operations = [*transaction.get("then", ()), *transaction.get("else", ())]
    return all("get" in operation or ("txn" in operation and _only_reads(operation["txn"])) for operation in operations)


def _is_suite_running() -> bool:
    """Return whether the main thread is inside a test suite.

    A registered result is no proof: a server can keep the result of a self-test, or run a health check in another thread.
    """
    from threading import main_thread
    from traceback import walk_stack

    top = sys._current_frames().get(main_thread().ident or 0)
    return top is not None and any(frame.f_globals.get("__name__") == "unittest.suite" for frame, _ in walk_stack(top))
