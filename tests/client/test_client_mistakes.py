"""Errors after a wrong argument stay useful."""

import pytest

import hraft
from hraft.client.errors import BadResponse, KeyNotFound, Refused
from hraft.client.wire.encoding import check_refusal
from hraft.errors import BadAddress
from tests.client.client_cases import ClientTestCase


@pytest.mark.parametrize("name", ["AsyncioClient", "BlockingClient", "TwistedClient"])
def test_a_client_whose_constructor_has_failed_has_a_repr(name):
    """Error trackers and debuggers print the local variables of a traceback."""
    with pytest.raises(BadAddress) as raised:
        getattr(hraft, name)("ftp://node0:11000")
    shown = [repr(entry.locals.get("self")) for entry in raised.traceback]
    assert f"<{name}, not initialized>" in shown


def test_the_key_of_an_error_is_also_checked_if_advice_follows_it():
    error = KeyNotFound("key 'app/' does not exist; to delete all keys with a prefix, use DELETE /v1/kv?prefix=PREFIX")
    check_refusal(error, b"app/")
    with pytest.raises(BadResponse):
        check_refusal(error, b"app//")


class TtlTests(ClientTestCase):
    def test_a_ttl_of_zero_is_refused_with_the_code_and_status_of_a_node(self):
        refused = self.fails(Refused, self.client.lock("nightly", ttl_seconds=0).acquire())
        self.assertEqual("bad_body", refused.code)
        self.assertEqual(400, refused.status)

    def test_a_fraction_of_a_second_is_a_valid_ttl(self):
        self.assertEqual(1, self.done(self.client.lease(0.1)).ttl_seconds)
