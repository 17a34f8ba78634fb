"""What the server answers to good, odd and bad requests, however they are split, and what it keeps for them."""

from unittest import TestCase

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.http1_exchanges import FOO, REQUESTS, Exchange, answered
from tests.support.web_doubles import FakeLeaderHint, get

pytestmark = pytest.mark.edge

#: The node has to ask others before it can answer these, or the client has to send more.
_WAITING = {name for name, (_, expected) in REQUESTS.items() if not expected or "408" in expected}


def exchange_of(*parts: bytes) -> Exchange:
    """Send these one after the other, wait for what becomes of a client that says no more, and hang up."""
    exchange = Exchange()
    exchange.send(*parts)
    exchange.wait()
    exchange.hang_up()
    assert exchange.served.clock.getDelayedCalls() == []
    return exchange


class AnswerTests(TestCase):
    def test_each_request_gets_its_expected_response(self) -> None:
        """Each request of the tables gets its answer, with the headers that every response must have."""
        for name, (data, expected) in REQUESTS.items():
            with self.subTest(name):
                exchange = exchange_of(data)
                self.assertEqual(expected, " + ".join(answered(exchange.answers)))
                final = exchange.answers.removeprefix(b"HTTP/1.1 100 Continue\r\n\r\n")
                self.assertEqual(final.count(b"HTTP/1.1 "), final.count(b"\r\nDate: "))

    def test_byte_by_byte(self) -> None:
        """A request that comes in parts has the same answer and effect."""
        for name, (data, _) in REQUESTS.items():
            if len(data) < 2000:
                with self.subTest(name):
                    parts = [data[index : index + 1] for index in range(len(data))]
                    self.assertEqual(exchange_of(data).seen(), exchange_of(*parts).seen())

    def test_split_anywhere(self) -> None:
        """A request often comes in two parts."""
        for name in ("post", "expect", "no colon", "a chunked body and a trailer"):
            data, _ = REQUESTS[name]
            whole = exchange_of(data).seen()
            for index in range(1, len(data)):
                with self.subTest(name, index=index):
                    self.assertEqual(whole, exchange_of(data[:index], data[index:]).seen())

    def test_pipelined_requests_are_answered_in_order(self) -> None:
        """Requests that are sent ahead, in one read or in several, are answered in order until the connection ends."""
        for name, (data, expected) in REQUESTS.items():
            if name in _WAITING or name == "nothing that ends":  # The next request completes them.
                continue
            with self.subTest(name):
                parts = (get("/status"), get("/nothing"), data, get("/status"))
                expected_answers = ["200 ...", "404 not_found", *(expected.split(" + ") if expected else [])]
                if expected and not expected.endswith("closes"):
                    expected_answers.append("200 ...")
                for sent in (parts, [b"".join(parts)]):
                    self.assertEqual(expected_answers, answered(exchange_of(*sent).answers))

    def test_the_same_headers_again(self) -> None:
        """Known headers are not parsed again. They mean the same after another request line, as on a new connection."""
        lines = [
            b"%b /key/foo HTTP/1.%d\r\n" % line for line in ((b"GET", 1), (b"POST", 1), (b"PUT", 1), (b"CONNECT", 1), (b"GET", 0))
        ]
        complete = {name: data for name, (data, _) in REQUESTS.items() if len(data) < 2000 and name not in _WAITING}
        rests = {data.partition(b"\r\n")[2]: name for name, data in complete.items()}
        for rest, name in rests.items():
            for line in lines:
                with self.subTest(name, line=line):
                    known, new = Exchange(), Exchange()
                    known.send(get("/key/foo").partition(b"\r\n")[0] + b"\r\n" + rest)
                    if known.served.site.connections_count == 1 and len(answered(known.answers)) == 1:
                        known.answers = b""
                        known.send(line + rest)
                        new.send(line + rest)
                        self.assertEqual(answered(new.answers), answered(known.answers))
                    known.hang_up()
                    new.hang_up()

    def test_errors_of_the_node_cannot_add_headers(self) -> None:
        """What another node says of itself cannot add a header."""
        for data in (FOO, get("/key/foo", method="DELETE"), get("/key/foo?level=linearizable")):
            with self.subTest(data):
                exchange = Exchange()
                exchange.served.node.leads = exchange.served.node.is_fresh = False
                exchange.served.node.known_leader = FakeLeaderHint(http_address="h:1\r\nX-Evil: 1")
                exchange.send(data)
                self.assertNotIn(b"\r\nX-Evil", exchange.answers)
                exchange.hang_up()


_PARTS = st.lists(st.sampled_from([data for data, _ in REQUESTS.values() if len(data) < 400]), min_size=1, max_size=3)
_BYTES = st.sampled_from([b"", b"\r", b"\n", b"\r\n", b" ", b":", b"\0", b"\t", b"1", b"\xff", b"?", b"%", b"/"])
#: Where, how many bytes go, and what comes in their place.
_DAMAGE = st.lists(st.tuples(st.integers(0, 2000), st.integers(0, 2), _BYTES), max_size=5)


class FuzzTests(TestCase):
    @given(_PARTS, _DAMAGE, st.integers(1, 300))
    def test_damaged_requests(self, parts: list[bytes], damage: list[tuple[int, int, bytes]], step: int) -> None:
        """Any input has the same answers and effect in one read and in many."""
        data = bytearray(b"".join(parts))
        for position, count, bad in damage:
            start = position % (len(data) + 1)
            data[start : start + count] = bad
        pieces = [bytes(data[index : index + step]) for index in range(0, len(data), step)]
        self.assertEqual(exchange_of(bytes(data)).seen(), exchange_of(*pieces).seen())
