"""Exits the process immediately after a fatal error, even if the disk or the log hangs."""

import os
import sys
from collections.abc import Callable
from contextlib import suppress
from threading import Thread
from typing import NoReturn

from hraft.errors import printable

#: How long an exiting process waits until its last log lines are written. The time is generous because a busy machine can be slow
#: to start a thread.
EXIT_FLUSH_SECONDS = 5.0


def end_at_once(reason: str, finish_log: Callable[[float], object] = lambda _: None, status: int = 1) -> NoReturn:
    """Write `reason` to stderr, and exit immediately with `status`, without running exit handlers.

    Before the exit, `finish_log(timeout_seconds)` is called to wait until the log is written. The reason for the exit may be a
    failed disk, and the log and stderr may be on that disk. So write errors are ignored, and the process exits after
    EXIT_FLUSH_SECONDS even if a write hangs.
    """
    try:
        thread = Thread(target=_write_exit_reason, args=(reason, finish_log), daemon=True)
        thread.start()
        thread.join(EXIT_FLUSH_SECONDS)
    finally:
        os._exit(status)


def _write_exit_reason(reason: str, finish_log: Callable[[float], object]) -> None:
    # Write to the original stderr. `twist` redirects `sys.stderr` to its log, which already contains the reason.
    stderr = sys.__stderr__
    with suppress(Exception):
        if stderr is not None:
            os.write(stderr.fileno(), f"hraft: {printable(reason)}\n".encode("utf-8", "backslashreplace"))
    finish_log(EXIT_FLUSH_SECONDS)
