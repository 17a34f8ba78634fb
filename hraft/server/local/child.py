"""Runs a module as `python -m` does, and exits when the parent process has ended, even if SIGKILL ended the parent.

The command line arguments are the parent's process id, the module name, and the module's arguments. The parent passes its own id
because it may have ended before this process can look the id up.
"""

import os
import runpy
import sys
from contextlib import suppress
from threading import Thread

from hraft.operating_system.processes import wait_for_end_of_parent


def _end_with(parent_id: int) -> None:
    wait_for_end_of_parent(parent_id)
    with suppress(OSError):
        os.write(2, b"hraft: stopped because the parent process has ended\n")
    # Exit abruptly, which is safe because a node loses no data in a crash. A graceful shutdown could hang, and without the
    # parent, no process is left to kill this one.
    os._exit(1)


def main() -> None:
    """Watch the parent process in a thread, and run the module."""
    parent_id, module = int(sys.argv.pop(1)), sys.argv.pop(1)
    Thread(target=_end_with, args=(parent_id,), name="hraft parent", daemon=True).start()
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
