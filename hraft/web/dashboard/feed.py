"""Sends the cluster state and new events to each open dashboard once a second.

A page that reads too slowly skips some updates. The node queues nothing for such a page: it only stores the number of the last
event that the page was sent.

`GET /v1/events` sends the dashboard's own data as server-sent events, to at most 64 clients of a node. A `figures` event has the
current metrics, once a second. `happenings` lists the node's events, each with `number`, `at_seconds`, `kind` and `words`, and
`error` ends the stream.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

import msgspec
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from hraft import limits
from hraft.execution.watch_hub import Stream
from hraft.http.problems import RETRY_AFTER_SECONDS, Problem, stopping
from hraft.node.events import EventHistory

#: How often an open dashboard page receives the state of the cluster.
EVENTS_INTERVAL_SECONDS = 1.0

#: How long a browser waits before it reconnects (HTML standard, 9.2.6).
_RETRY = b"retry: 1000\n\n"


class Source(Protocol):
    """Provides the current metrics of a node."""

    def begin(self) -> None:
        """Start measuring rates afresh. Called when a page connects while no other page is open."""

    def document(self) -> Any: ...


@dataclass(eq=False, slots=True)
class Page:
    """A dashboard page that is open in a browser. `number` is the sequence number of the last event sent to the page."""

    stream: Stream
    number: int = 0
    full_since_seconds: float | None = None


class Feed:
    """Sends metrics and events to all open dashboard pages of one node. Its timer runs only while a page is open."""

    def __init__(
        self,
        clock: IReactorTime,
        source: Source,
        event_history: Callable[[], EventHistory],
        pages_count: int = limits.EVENT_STREAMS_COUNT,
    ) -> None:
        self._clock = clock
        self._source = source
        self._event_history = event_history
        self._pages_count = pages_count
        self._pages: dict[Page, None] = {}
        self._timer: IDelayedCall | None = None
        self._is_stopped = False

    def check(self) -> None:
        """Raise Problem if no more pages can connect."""
        if self._is_stopped:
            raise stopping()
        if len(self._pages) >= self._pages_count:
            headers = {b"Retry-After": str(RETRY_AFTER_SECONDS)}
            detail = f"the limit of {self._pages_count} open dashboards on this node is reached; use another node"
            raise Problem(429, "too_many_streams", detail, headers)

    def add(self, stream: Stream) -> Page:
        """Add a page and send it the current metrics. The caller must call `check` first."""
        page = Page(stream)
        if not self._pages:
            self._source.begin()
            self._timer = self._clock.callLater(EVENTS_INTERVAL_SECONDS, self._send_all)
        self._pages[page] = None
        stream.send(_RETRY)
        self._send(page, _message("figures", self._source.document()))
        return page

    def remove(self, page: Page) -> None:
        """Remove a page. Do nothing if it was removed already."""
        self._pages.pop(page, None)
        if not self._pages and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def pause_sending(self, page: Page) -> None:
        """Start the timeout after which a page that does not read is disconnected. Called when its write buffer fills up."""
        page.full_since_seconds = self._clock.seconds()

    def resume_sending(self, page: Page) -> None:
        """Cancel a page's timeout. Called when its write buffer has drained.

        With the next update, the page receives the current metrics and the events that it has missed.
        """
        page.full_since_seconds = None

    def stop(self) -> None:
        """Disconnect all pages, because the node is stopping."""
        self._is_stopped = True
        for page in list(self._pages):
            self._disconnect(page, stopping())

    def _send_all(self) -> None:
        self._timer = self._clock.callLater(EVENTS_INTERVAL_SECONDS, self._send_all)
        figures, now = _message("figures", self._source.document()), self._clock.seconds()
        for page in list(self._pages):
            if page.full_since_seconds is not None and now - page.full_since_seconds >= limits.WATCH_UNREAD_SECONDS:
                self._disconnect(page, Problem(408, "too_slow", f"the client read nothing for {limits.WATCH_UNREAD_SECONDS:g} s"))
            else:
                self._send(page, figures)

    def _send(self, page: Page, figures: bytes) -> None:
        """Send a page its new events, and then the metrics, unless its write buffer is full.

        The events go first so that the page can already show the cause when a metric changes.
        """
        event_history = self._event_history()
        if event_history.number > page.number and not page.stream.is_full:
            events = event_history.after(page.number)
            page.number = event_history.number
            page.stream.send(_message("happenings", events))
        if not page.stream.is_full:
            page.stream.send(figures)

    def _disconnect(self, page: Page, problem: Problem) -> None:
        self.remove(page)
        page.stream.end(b"event: error\ndata: %b\n\n" % problem.body(b"GET"))


def _message(kind: str, document: object) -> bytes:
    """Encode a server-sent event. One `data` line is enough, because the encoded JSON contains no line breaks."""
    return b"event: %b\ndata: %b\n\n" % (kind.encode(), msgspec.json.encode(document))
