"""Code that differs between Linux, macOS and Windows. No other package reads `sys.platform`.

    files         file locks, syncs, file ownership, and the removal of open files
    network       socket options and socket errors
    output_files  how the shell has redirected the standard output
    processes     child and parent processes, terminal input, and resource limits
    shell         command lines that are printed for the user to paste into a shell

On Windows, these modules use pywin32. It is imported only inside the functions that need it, so that clients can start
without it.
"""

import os
import signal
import sys
import time

IS_LINUX = sys.platform == "linux"
IS_POSIX = sys.platform != "win32"

#: The id of the monotonic clock that keeps running while the machine is suspended, or None if the system has no such id. Windows
#: needs none, because `time.monotonic` keeps running there.
CLOCK_WITH_SLEEP: int | None = getattr(time, "CLOCK_MONOTONIC" if sys.platform == "darwin" else "CLOCK_BOOTTIME", None)


def handle_early_signals() -> None:
    """Install signal handlers for the time until a starting node installs its own.

    SIGHUP is ignored instead of killing the process. It requests a reload, and the node is about to read its files anyway.

    SIGTERM ends the process even if it has PID 1, as in a container. That needs a handler, because Linux drops the signals for
    which PID 1 has no handler. The exit status is 128 plus the signal number, as a shell would report it.
    """
    if IS_POSIX and signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:
        signal.signal(signal.SIGHUP, lambda number, frame: None)
    if os.getpid() == 1 and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        signal.signal(signal.SIGTERM, lambda number, frame: os._exit(128 + number))
