"""The slow tests that belong to tests/http/test_request_parser.py."""

from __future__ import annotations

from operator import itemgetter
from random import Random

from msgspec import structs

from hraft.http.problems import Problem
from hraft.http.request_parser import RequestParser
from tests.http.request_parser_cases import RequestParserCase
from tests.support.web_doubles import post


def _outcome(parser: RequestParser, data: bytes) -> object:
    """The request, with its headers by name, or why there is none."""
    parser.unread += data
    try:
        request = parser.next()
    except Problem as problem:
        return problem.status
    if request is None:
        return None
    return structs.replace(request, headers=tuple(sorted(request.headers, key=itemgetter(0)))), bytes(parser.unread)


class RequestParserTests(RequestParserCase):
    def test_the_header_cache_does_not_change_results(self) -> None:
        """A used connection parses a request like a new one."""
        dice = Random(7)
        lines = (
            'If-Match: "1"',
            "X: Idempotency-Key: 5/1",
            "Idempotency-Key: 5/1",
            "idempotency-key: 5/1",
            "IDEMPOTENCY-KEY: 7/1",
        )
        damage = (b"", b"9", b"/", b" ", b",", b"a", b"\n", b"\r\n", b"\r\nIdempotency-Key: 9/9", b"Idempotency-Key: 9/9\r\n")
        for _ in range(2_000):
            self.setUp()
            known = post(b"{}", *dice.sample(lines, dice.randint(1, 4)))
            for _ in range(4):
                at = dice.randrange(len(known) - 2)
                damaged = known[:at] + dice.choice(damage) + known[at + dice.randint(0, 2) :]
                for data in (known.replace(b"5/1", b"%d/3" % dice.randint(1, 99)), damaged):
                    expected, found = _outcome(RequestParser(), data), _outcome(self.parser, data)
                    self.assertEqual(expected, found, data)
                    if not isinstance(found, tuple) or found[1]:
                        self.parser = RequestParser()
