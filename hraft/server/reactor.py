"""How Twisted's epoll reactor passes events to the connections of a node.

Twisted handles all events in one turn, even if thousands of clients disconnect or can be written to. Here, clients have a share
of the turn, and their other events wait. Those of other nodes, ports and threads never wait.

Twisted also gives each event a logging context for its old logging API, which the node's log does not show. That costs more than
ten function calls per event, so it is left out for the event that a node has most: a connection has data to read.
"""

from __future__ import annotations

import select
from typing import Any

from twisted.logger import Logger
from twisted.protocols.policies import ProtocolWrapper

from hraft.http.http1 import HttpConnection
from hraft.long_work import LongWork, Steps
from hraft.turn_share import CONNECTIONS_TURN_SECONDS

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

    #: The last event of each connection that waits. Until it is handled, the kernel reports it in every turn.
    waiting: dict[Any, int] = {}

    def handle(selectable: Any, descriptor: int, event: int) -> None:
        try:
            if event != readable:
                reactor._doReadOrWrite(selectable, descriptor, event)
                return
            try:
                reason = selectable.doRead()
            except Exception as error:
                _log.failure("internal error; the connection is closed")
                reason = error
            if reason:
                reactor._disconnectSelectable(selectable, reason, True)
        except Exception:
            _log.failure("internal error while a connection was closed")

    def handle_in_steps(clients: dict[int, Any]) -> Steps[None]:
        for descriptor, selectable in clients.items():
            event = waiting.pop(selectable)
            if selectables.get(descriptor) is selectable:  # Otherwise, it was paused or closed meanwhile.
                handle(selectable, descriptor, event)
            yield

    def iterate(timeout_seconds: float | None) -> None:
        events, seconds = poll(timeout_seconds, _EVENTS_COUNT), reactor.seconds
        until_seconds = seconds() + CONNECTIONS_TURN_SECONDS
        postponed: dict[LongWork, dict[int, Any]] = {}
        for descriptor, event in events:
            selectable = selectables.get(descriptor)
            if selectable is None:  # An earlier event of this turn has removed it.
                continue
            if selectable in waiting:
                waiting[selectable] = event
            elif (waiting or seconds() >= until_seconds) and (share := _share_of(selectable)) is not None:
                waiting[selectable] = event
                postponed.setdefault(share, {})[descriptor] = selectable
            else:
                handle(selectable, descriptor, event)
        for share in postponed:
            share.start(handle_in_steps(postponed[share]))

    reactor.doIteration = iterate


def _share_of(selectable: Any) -> LongWork | None:
    """Return where the events of a client wait, or None if this is no client."""
    protocol = getattr(selectable, "protocol", None)
    while isinstance(protocol, ProtocolWrapper):
        protocol = protocol.wrappedProtocol
    return protocol.events if isinstance(protocol, HttpConnection) else None
