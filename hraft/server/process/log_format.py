"""Formats a node's log messages as readable text, or as one JSON object per line for log collectors.

If the log goes to the systemd journal, each line is prefixed with its syslog priority.
"""

import json
import os
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any, Final

from twisted.internet.error import ReactorNotRunning
from twisted.logger import (
    FileLogObserver,
    FilteringLogObserver,
    ILogFilterPredicate,
    ILogObserver,
    LogEvent,
    LogLevel,
    LogLevelFilterPredicate,
    PredicateResult,
    eventAsText,
    formatEvent,
    formatTime,
)
from zope.interface import provider

TEXT, JSON = "text", "json"

#: The priorities of syslog(3) by level.
_PRIORITIES: Final = {"debug": 7, "info": 6, "warn": 4, "error": 3, "critical": 2}
#: The logger namespaces in which Twisted reports details such as ports and signals. `log_legacy` is the namespace of its older
#: logging API.
_DETAILS: Final = ("twisted", "log_legacy")


def log_observer_factory(
    log_format: str, level: Any, environment: Mapping[str, str] = os.environ
) -> Callable[[Any], ILogObserver]:
    """Return a function that takes an open file and creates the log observer that writes to it.

    If `level` is info, Twisted's own info messages are omitted.
    """
    predicate = LogLevelFilterPredicate(level)
    if level is LogLevel.info:
        for namespace in _DETAILS:
            predicate.setLogLevelForNamespace(namespace, LogLevel.warn)

    def create(file: Any) -> ILogObserver:
        is_journal = _is_journal(file, environment)
        if log_format == JSON:
            line_of = as_json
        elif is_journal:
            line_of = _as_plain_text
        else:
            line_of = as_terminal_text if file.isatty() else as_text
        observer = FileLogObserver(file, with_priority(line_of) if is_journal else line_of)
        return FilteringLogObserver(observer, [_unless_stopped_twice, predicate])

    return create


def as_text(event: LogEvent, time_format: str = "%Y-%m-%dT%H:%M:%S%z") -> str:
    """Format an event as its time, its level (unless that is info) and its message.

    Continuation lines, such as those of a traceback, are indented.
    """
    text = _as_plain_text(event)
    level = event["log_level"].name
    return text and f"{formatTime(event['log_time'], time_format)} {'' if level == 'info' else level.upper() + ' '}{text}"


def as_terminal_text(event: LogEvent) -> str:
    """Format an event like `as_text`, but with only the time of day as its timestamp."""
    return as_text(event, "%H:%M:%S")


def as_json(event: LogEvent) -> str:
    """Return a JSON object with `ts`, `level`, `logger`, `msg` and the fields of the event."""
    document = {
        "ts": datetime.fromtimestamp(event["log_time"], UTC).isoformat(timespec="milliseconds"),
        "level": event["log_level"].name,
        "logger": event["log_namespace"],
        "msg": formatEvent(event),
    }
    if "log_failure" in event:
        document["traceback"] = event["log_failure"].getTraceback()
    fields = {name: value for name, value in event.items() if not name.startswith("log_") and name not in document}
    return json.dumps({**document, **fields}, default=str, skipkeys=True) + "\n"


def with_priority(line_of: Callable[[LogEvent], str]) -> Callable[[LogEvent], str]:
    """Wrap a formatter so that each line begins with its sd-daemon(3) priority, for example <4> for a warning.

    The systemd journal reads this prefix and removes it.
    """

    def prefixed(event: LogEvent) -> str:
        prefix = f"<{_PRIORITIES[event['log_level'].name]}>"
        return "".join(prefix + line for line in line_of(event).splitlines(keepends=True))

    return prefixed


def _as_plain_text(event: LogEvent) -> str:
    lines = eventAsText(event, includeTimestamp=False, includeSystem=False).splitlines()
    return "\n\t".join(lines) + "\n" if lines else ""


@provider(ILogFilterPredicate)
def _unless_stopped_twice(event: LogEvent) -> Any:
    """Filter out the ReactorNotRunning traceback that Twisted logs if a second signal arrives while the node is stopping."""
    failure = event.get("log_failure")
    return PredicateResult.no if failure is not None and failure.check(ReactorNotRunning) else PredicateResult.maybe


def _is_journal(file: Any, environment: Mapping[str, str]) -> bool:
    """Return whether `file` is connected to the systemd journal. systemd.exec(5) describes this check."""
    status = os.fstat(file.fileno())
    return environment.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"
