"""Runs a module as `python -m` does, and ends the process when its parent has ended, even by SIGKILL.

The arguments are the process id of the parent, the module, and the arguments of the module. The parent passes its id because it
may end before this process can ask for it.
"""

from __future__ import annotations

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
    # A node loses nothing in a crash. An orderly stop could hang, and no process is left to kill it then.
    os._exit(1)


def main() -> None:
    """Run the process."""
    parent_id, module = int(sys.argv.pop(1)), sys.argv.pop(1)
    Thread(target=_end_with, args=(parent_id,), name="hraft parent", daemon=True).start()
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
