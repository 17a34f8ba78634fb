"""What differs between Linux, macOS and Windows. No other module tests the name of the system.

    files       locks, syncs, owners, and files that are removed while they are open
    network     options and errors of sockets
    processes   children, their parents, the keyboard, and the limits of a process
    shell       commands that a user pastes

On Windows, these use pywin32. It is imported where it is needed, so that clients start without it.
"""

from __future__ import annotations

import os
import signal
import sys
import time

IS_LINUX = sys.platform == "linux"
IS_POSIX = sys.platform != "win32"

#: The monotonic clock that goes on while the machine sleeps. On Windows, `time.monotonic` does.
CLOCK_WITH_SLEEP: int | None = getattr(time, "CLOCK_MONOTONIC" if sys.platform == "darwin" else "CLOCK_BOOTTIME", None)


def handle_early_signals() -> None:
    """Until a starting node sets its own handlers, let it survive SIGHUP, and end on SIGTERM even if it is process 1.

    SIGHUP asks for a reload, and the node is about to read its files anyway. In a container, Linux drops the signals for which
    process 1 has no handler. The exit status is the one that a shell reports for the signal.
    """
    if IS_POSIX and signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:
        signal.signal(signal.SIGHUP, lambda number, frame: None)
    if os.getpid() == 1 and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        signal.signal(signal.SIGTERM, lambda number, frame: os._exit(128 + number))
