"""The slow tests that belong to tests/http/test_http2.py."""

from __future__ import annotations

import struct

from h2.errors import ErrorCodes

from hraft.http import http2
from tests.http.http2_cases import HEAD, TRAILERS, Http2TestCase, WindowCase


class WindowTests(WindowCase):
    def test_a_stream_gives_its_window_back_however_it_ends(self) -> None:
        """Also if its receiver was busy, so that its data was not acknowledged yet."""
        endings = {
            "answered": lambda stream: (self.h2.end_stream(stream.number), self.talk(), stream.send(b"", HEAD, TRAILERS)),
            "answered early": lambda stream: stream.send(b"", HEAD, TRAILERS),
            "answered without trailers": lambda stream: stream.send(b"", HEAD, ()),
            "cancelled": lambda stream: self.h2.reset_stream(stream.number, ErrorCodes.CANCEL),
            "reset": lambda stream: stream._connection.reset(stream),
            "reset by h2": lambda stream: self.client.send(b"\0\0\x04\x08\0" + struct.pack(">II", stream.number, 2**31 - 1)),
            "not read": lambda stream: (stream.send(b"x" * 70_000, HEAD, ()), self.clock.pump([http2.CHECK_SECONDS] * 8)),
        }
        for name, end in endings.items():
            with self.subTest(name):
                self.client.hang_up()
                self.begin(self.served)
                for _ in range(3 * http2.CONNECTION_WINDOW_BYTES // 200_000):
                    stream = self.busy_stream()
                    self.fill(stream.number, 200_000)
                    end(stream)
                    self.talk()
                    self.assertTrue(stream.is_over)

    def test_data_after_the_end_and_padding_are_given_back(self) -> None:
        """The client has counted both."""
        for _ in range(3 * http2.CONNECTION_WINDOW_BYTES // 16_000):
            stream = self.busy_stream()
            self.h2.send_data(stream.number, b"x" * 16_000, pad_length=255)
            stream.send(b"", HEAD, TRAILERS)
            self.talk()
        number = self.ask(path=b"/wait", is_last=False)
        for _ in range(3 * http2.STREAM_WINDOW_BYTES // 256):
            self.h2.send_data(number, b"x", pad_length=255)
            self.talk()
        self.assertEqual(b"a", self.body(self.ask(b"a"), self.talk()))


class LimitTests(Http2TestCase):
    def test_requests_that_are_cancelled_at_once(self) -> None:
        """They avoid the limit of streams (CVE-2023-44487), so they have one of their own, for some seconds."""
        for _ in range(2):
            for _ in range(http2.IDLE_FRAMES_COUNT // 2):
                self.h2.reset_stream(self.ask(path=b"/wait"), ErrorCodes.CANCEL)
                self.talk()
            self.assertFalse(self.client.is_closed)
            self.clock.advance(http2.IDLE_FRAMES_SECONDS)
        for _ in range(http2.IDLE_FRAMES_COUNT + 1):
            self.h2.reset_stream(self.ask(path=b"/wait"), ErrorCodes.CANCEL)
        self.assertEqual(ErrorCodes.ENHANCE_YOUR_CALM, self.reason(self.talk()))

    def test_pings_between_answers(self) -> None:
        """Clients in Go measure the line with a PING after each answer."""
        for _ in range(http2.IDLE_FRAMES_COUNT + 100):
            self.ask(b"a")
            self.h2.ping(b"12345678")
            self.talk()
        self.assertFalse(self.client.is_closed)
