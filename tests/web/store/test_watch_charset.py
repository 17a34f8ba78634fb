"""Text that is not ASCII, in each format of GET /v1/watch."""

from hraft.http.problems import retry_later
from hraft.web.store.watch_messages import JsonWatch, StreamFormat
from tests.support.watch_doubles import delete, messages, put
from tests.web.watch_cases import WatchTestCase

EVENTS = "Accept: text/event-stream"
LINES = "Accept: application/x-ndjson"
ANY = "Accept: */*"


class CharsetTests(WatchTestCase):
    def test_only_an_event_stream_that_was_not_requested_by_name_has_a_charset(self) -> None:
        for accept, expected in (
            (EVENTS, b"text/event-stream"),
            ("Accept: application/json, Text/Event-Stream;q=0.9", b"text/event-stream"),
            (LINES, b"application/x-ndjson"),
            (ANY, b"text/event-stream; charset=utf-8"),
        ):
            self.watch("", accept)
            self.assertIn(b"Content-Type: " + expected, self.head.split(b"\r\n"))

    def test_only_an_event_stream_that_was_requested_by_name_escapes_text(self) -> None:
        """The watches are open at the same time, because watches share encoded events."""
        escaped = self.watch("", EVENTS)
        others = [self.watch("", accept) for accept in (ANY, LINES, f"{LINES}, text/event-stream")]
        self.node.change(put("city", "Zürich"))
        self.assertIn(rb'"value":"Z\u00fcrich"', self.received(escaped))
        for client in others:
            self.assertIn('"value":"Zürich"'.encode(), self.received(client))

    def test_escaped_events_have_the_same_content(self) -> None:
        self.node.change(put("ключ", '\\ü\\u00fc"\n\U0001f511'), delete("ключ"))
        escaped = self.received(self.watch("?since=0&prev", EVENTS))
        plain = self.received(self.watch("?since=0&prev", ANY))
        self.assertTrue(escaped.isascii())
        self.assertEqual(messages(plain), messages(escaped))

    def test_all_formats_escape_unicode_line_breaks(self) -> None:
        self.node.change(put("a", "\x85\u2028\u2029"))
        for accept in (EVENTS, LINES, ANY):
            self.assertIn(rb'"value":"\u0085\u2028\u2029"', self.received(self.watch("?since=0", accept)))

    def test_errors_are_escaped_like_events(self) -> None:
        problem = retry_later("stopping", "ü\u2028")
        self.assertIn(rb"\u00fc\u2028", JsonWatch(b"a", None, is_ascii=True).error(problem))
        self.assertIn("ü\\u2028".encode(), JsonWatch(b"a", None, form=StreamFormat.LINES).error(problem))
