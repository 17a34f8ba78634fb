"""Counts the warnings and errors that the process logs, for the metrics."""

from twisted.logger import ILogObserver, LogEvent, LogLevel, globalLogPublisher
from zope.interface import implementer


@implementer(ILogObserver)
class LogCounts:
    """Counts this process's logged warnings and errors by level, so that monitoring notices problems that have no metric."""

    def __init__(self) -> None:
        self.by_level = dict.fromkeys((LogLevel.warn.name, LogLevel.error.name, LogLevel.critical.name), 0)

    def start(self) -> None:
        """Start counting."""
        globalLogPublisher.addObserver(self)

    def stop(self) -> None:
        """Stop counting. The counts are kept."""
        globalLogPublisher.removeObserver(self)

    def __call__(self, event: LogEvent) -> None:
        level = event.get("log_level")
        if level is not None and level.name in self.by_level:
            self.by_level[level.name] += 1
