"""Endpoints from the user and from nodes, including invalid ones."""

from unittest import TestCase

from hraft.client.routing.endpoints import EndpointList
from hraft.client.routing.urls import parse_endpoint
from hraft.errors import BadAddress

#: URLs for which `urlsplit` raises ValueError.
NO_URLS = ("[::1", "http://[::1:80", "http://1]:80", "http://[x]:80", "http://a\u2100b:80", "http://", "[" * 5000)


class EndpointTests(TestCase):
    def test_an_invalid_url_is_a_bad_address(self) -> None:
        """An invalid URL raises BadAddress with the URL."""
        for text in NO_URLS:
            with self.assertRaises(BadAddress, msg=text) as caught:
                parse_endpoint(text)
            self.assertIn(repr(text[:100]), str(caught.exception))
            self.assertLess(len(str(caught.exception)), 500)

    def test_a_port_alone_is_not_taken_for_a_host(self) -> None:
        for text in ("11001", "http://11001", "https://11001/store"):
            self.assertRaisesRegex(BadAddress, "'11001': the host is missing: .* localhost:11001", parse_endpoint, text)

    def test_errors_show_no_secret(self) -> None:
        """Addresses with a password, or with a token in their query, are in variables, and errors in the logs of builds."""
        for endpoints in (
            "http://ada:tulip-99@localhost:21000",
            "ada:tulip-99@localhost",
            "http://a:1,http://ada:99,tulip-99@b:1",
            ["http://a:1", "http://ada:tulip/99@b:1"],
            "http://localhost:21000/?token=tulip-99",
            "ftp://localhost#tulip-99",
        ):
            with self.assertRaises(BadAddress) as caught:
                EndpointList(endpoints, lambda: 0.0)
            self.assertNotIn("tulip", str(caught.exception))

    def test_a_node_that_points_to_no_url_is_not_followed(self) -> None:
        """A node that reports an invalid address for the leader does not break the client."""
        for text in NO_URLS:
            self.assertIsNone(EndpointList("http://h:1", lambda: 0.0).safe_url(text, "http://h:1"))

    def test_an_endpoint_may_have_a_path(self) -> None:
        """But not that of the keys: a put of `a` would write the key `v1/kv/a`."""
        self.assertEqual(("http://h:1/a", "https://h:443/a/b"), EndpointList("h:1/a/, https://h/a/b", lambda: 0.0).urls)
        self.assertRaisesRegex(BadAddress, "omit /v1/kv", parse_endpoint, "http://h:1/v1/kv")
