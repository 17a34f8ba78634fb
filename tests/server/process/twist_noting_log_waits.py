"""Run `twist`, and append a line to a file whenever the process starts to wait for a log that is a pipe.

    python twist_noting_log_waits.py WAITS_FILE TIMEOUT_SECONDS [arguments of twist]

The line says how long the node wanted to wait. It really waits for TIMEOUT_SECONDS, so that the result of a test doesn't depend
on the speed of the machine.
"""

import os
import stat
import sys

from twisted.application.twist._twist import Twist

from hraft.server.process.log_file import LogFile


def main(waits_path, timeout_seconds, *twist_arguments):
    real_finish = LogFile.finish

    def finish(log, node_timeout_seconds):
        if not stat.S_ISFIFO(os.fstat(log.fileno()).st_mode):
            return real_finish(log, node_timeout_seconds)
        with open(waits_path, "a") as waits:
            waits.write(f"{node_timeout_seconds:g} s\n")
        return real_finish(log, float(timeout_seconds))

    LogFile.finish = finish
    Twist.main(["twist", *twist_arguments])


if __name__ == "__main__":
    main(*sys.argv[1:])
