"""A process that runs new nodes one after another, so that application tests need not start Python for each node.

Each line on stdin is a JSON list: the path of the log file, followed by the options of `twist hraft`. The line stops the current
node and starts a new one. An empty list only stops the current node. The process exits when stdin is closed.
"""

import json
import os
import sys
from threading import Thread
from typing import Any

from twisted.internet.defer import Deferred, DeferredLock
from twisted.logger import LogLevel, globalLogBeginner

from hraft import limits
from hraft.operating_system.files import O_BINARY
from hraft.operating_system.processes import raise_open_files_limit
from hraft.server.options import parse_options
from hraft.server.process.fatal_exit import end_at_once
from hraft.server.process.log_format import TEXT, log_observer_factory
from hraft.server.service import StandaloneService


class _Host:
    """Runs at most one node at a time."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._service: StandaloneService | None = None
        self._lock = DeferredLock()

    def take(self, line: bytes) -> None:
        """Handle a line from stdin, once all previous lines have been handled."""
        self._lock.run(lambda: Deferred.fromCoroutine(self._replace(json.loads(line)))).addErrback(
            lambda failure: end_at_once(failure.getErrorMessage())
        )

    async def _replace(self, words: list[str]) -> None:
        await self.stop()
        if not words:
            return
        log_path, *options = words
        log = os.open(log_path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | O_BINARY)
        for number in (1, 2):
            os.dup2(log, number)
        os.close(log)
        service = StandaloneService(self._reactor, parse_options(options))
        service.startService()
        self._service = service

    async def stop(self) -> None:
        """Stop the node, if there is one."""
        service, self._service = self._service, None
        if service is not None:
            await service.stopService()


def main() -> None:
    """Run the nodes that the lines on stdin describe, until stdin is closed."""
    from twisted.internet import reactor

    installed: Any = reactor
    raise_open_files_limit(limits.FILES_COUNT)
    observer = log_observer_factory(TEXT, LogLevel.info)(sys.stdout)
    globalLogBeginner.beginLoggingTo([observer], discardBuffer=True, redirectStandardIO=False)
    host = _Host(installed)

    def read() -> None:
        # Read stdin unbuffered. This daemon thread would hold the lock of a buffered file, which interferes with interpreter
        # shutdown.
        with open(0, "rb", buffering=0) as lines:
            for line in lines:
                installed.callFromThread(host.take, line)
        installed.callFromThread(installed.stop)

    installed.callWhenRunning(Thread(target=read, daemon=True).start)
    installed.addSystemEventTrigger("before", "shutdown", lambda: Deferred.fromCoroutine(host.stop()))
    installed.run()


if __name__ == "__main__":
    main()
