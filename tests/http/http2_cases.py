"""What test_http2.py shares with its slow tests in tests/slow/edges/http."""

from __future__ import annotations

from typing import Any

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import ConnectionTerminated, DataReceived, Event

from hraft.http.http2 import Http2Stream
from hraft.http.problems import Problem
from tests.support.site_cases import SiteTestCase
from tests.support.web_doubles import SiteHarness

HEAD = ((b":status", b"200"),)


TRAILERS = ((b"x-end", b"1"),)


REQUEST = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a"), (b":authority", b"h")]


class Echo:
    """Repeats a request when it is complete. With the path /wait, it answers nothing by itself."""

    def __init__(self, stream: Http2Stream) -> None:
        self.stream = stream
        self.is_busy = False
        self.seen: list[str] = []

    def received(self) -> None:
        self.seen.append("received")

    def ended(self) -> None:
        if self.stream.headers[b":path"] != b"/wait":
            self.stream.send(bytes(self.stream.unread), HEAD, TRAILERS)

    def refuse(self, problem: Problem) -> None:
        self.stream.send(headers=HEAD, trailers=TRAILERS)

    def paused(self) -> None:
        self.seen.append("paused")

    def resumed(self) -> None:
        self.seen.append("resumed")

    def stopping(self) -> None:
        self.seen.append("stopping")

    def closed(self) -> None:
        self.seen.append("closed")


class Http2TestCase(SiteTestCase):
    """A site whose HTTP/2 requests are repeated, and a client of it."""

    def setUp(self) -> None:
        super().setUp()
        self.receivers: list[Echo] = []
        self.client.hang_up()
        self.begin(self.served)

    def begin(self, served: SiteHarness) -> None:
        served.api.http2 = self.application
        self.client = served.connect()
        self.h2 = H2Connection(H2Configuration(client_side=True, header_encoding=None))
        self.h2.initiate_connection()
        self.events: list[Event] = []

    def application(self, stream: Http2Stream) -> Echo:
        self.receivers.append(Echo(stream))
        return self.receivers[-1]

    def talk(self) -> list[Event]:
        """Exchange data until both ends are idle, and return what has happened since the last time."""
        while True:
            data = self.h2.data_to_send()
            if data and not self.client.is_closed:
                self.client.send(data)
            self.clock.advance(0)
            received = self.client.received()
            if not (data or received):
                events, self.events = self.events, []
                return events
            self.events += self.h2.receive_data(received)

    def ask(self, body: bytes = b"", path: bytes = b"/a", is_last: bool = True) -> int:
        number: int = self.h2.get_next_available_stream_id()
        headers = [*REQUEST[:2], (b":path", path), REQUEST[3]]
        self.h2.send_headers(number, headers, end_stream=is_last and not body)
        while body:
            size = min(self.h2.local_flow_control_window(number), self.h2.max_outbound_frame_size, len(body))
            self.h2.send_data(number, body[:size], end_stream=is_last and size == len(body))
            body = body[size:]
            if body:
                self.events = self.talk()
        return number

    def body(self, number: int, events: list[Event]) -> bytes:
        """What came for a stream. It is acknowledged."""
        parts = [event for event in events if isinstance(event, DataReceived) and event.stream_id == number]
        return b"".join(event.data or b"" for event in parts)

    def reason(self, events: list[Event]) -> Any:
        """Why the connection has ended."""
        [end] = [event.error_code for event in events if isinstance(event, ConnectionTerminated)]
        self.assertTrue(self.client.is_closed)
        return end


class WindowCase(Http2TestCase):
    def setUp(self) -> None:
        super().setUp()
        self.talk()

    def busy_stream(self) -> Http2Stream:
        """Open a stream whose receiver does not read."""
        self.ask(path=b"/wait", is_last=False)
        self.talk()
        self.receivers[-1].stream.set_reading(False)
        return self.receivers[-1].stream

    def fill(self, number: int, size_bytes: int) -> None:
        """Send data. Fails if the windows are too small."""
        for start in range(0, size_bytes, 16_000):
            self.h2.send_data(number, b"x" * min(16_000, size_bytes - start))
            self.talk()
