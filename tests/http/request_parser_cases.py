"""What test_request_parser.py shares with its slow tests in tests/slow/edges/http."""

from __future__ import annotations

from unittest import TestCase

from hraft.http.request_parser import RequestParser


class RequestParserCase(TestCase):
    def setUp(self) -> None:
        self.parser = RequestParser()
