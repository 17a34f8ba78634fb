"""The access log says who has changed which keys. The judge is the difference between two states of the store."""

import json

import pytest

from hraft.errors import OutcomeUnknown, QuotaExceeded
from hraft.web.access_log import LOGGED_KEYS_BYTES
from tests.web.access_log_cases import Logged


@pytest.mark.parametrize("error", [None, OutcomeUnknown("the leader has failed"), QuotaExceeded("full")])
def test_a_write_without_a_result_is_logged_if_it_may_have_happened(error):
    site = Logged()
    site.node.at_once = False
    client = site.begin("POST", "/v1/txn", b'{"then":[{"delete":{"key":"a"}}],"else":[{"delete":{"key":"b"}}]}', who="writer")
    if error is not None:
        site.node.asked[-1].answer.errback(error)
    client.hang_up()
    assert site.last()[1:] == ((None, []) if isinstance(error, QuotaExceeded) else ("unknown", ["delete=a", "delete=b"]))


def test_keys_beyond_the_size_of_a_line_become_a_range():
    site, keys = Logged(), [f"{number:0999}" for number in range(100)]
    site.ask("POST", "/key", json.dumps(dict.fromkeys(keys, "SECRET")).encode(), who="writer")
    *listed, more = site.last()[2]
    assert more == f"more={keys[len(listed)]},{keys[-1]}"
    assert len(site.lines[-1]) < LOGGED_KEYS_BYTES + 4096
