"""A shorter way through Twisted's epoll reactor for the event that a node has most: a connection has data to read.

Twisted gives each event a logging context for its old logging API, which the node's log does not show. That costs more than ten
function calls per event.
"""

from __future__ import annotations

import select
from typing import Any

from twisted.logger import Logger

#: The private parts of Twisted that are used. CONTRIBUTING.md lists those of all libraries.
_PRIVATE_NAMES = ("_poller", "_selectables", "_doReadOrWrite", "_disconnectSelectable")

#: Events of one turn. `poll` allocates room for them in each call, and for more it would map and unmap pages.
_EVENTS_COUNT = 8192

_log = Logger()


def dispatch_events_directly(reactor: Any) -> None:
    """Replace how the reactor passes events to connections. Other reactors, and versions that differ, stay as they are."""
    if type(reactor).__name__ != "EPollReactor" or not all(hasattr(reactor, name) for name in _PRIVATE_NAMES):
        return
    poll, selectables, readable = reactor._poller.poll, reactor._selectables, select.EPOLLIN

    def iterate(timeout_seconds: float | None) -> None:
        for descriptor, event in poll(timeout_seconds, _EVENTS_COUNT):
            selectable = selectables.get(descriptor)
            if selectable is None:  # An earlier event of this turn has removed it.
                continue
            try:
                if event != readable:
                    reactor._doReadOrWrite(selectable, descriptor, event)
                    continue
                try:
                    reason = selectable.doRead()
                except Exception as error:
                    _log.failure("internal error; the connection is closed")
                    reason = error
                if reason:
                    reactor._disconnectSelectable(selectable, reason, True)
            except Exception:
                _log.failure("internal error while a connection was closed")

    reactor.doIteration = iterate
