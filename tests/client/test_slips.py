"""Where two similar objects differ, the error names the right form."""

import copy
import pickle
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from unittest.mock import patch

import pytest

import hraft
from hraft import BlockingClient, Compare, Fence, Incumbent, Put
from hraft.auth.logins import _MISSING
from hraft.client import errors, transactions
from hraft.client.drivers.interface import NotSent

FENCE = Fence(b"k", 1)
SECOND = timedelta(seconds=1)


def refused_connection(endpoint):
    refuse = patch("hraft.client.drivers.blocking.BlockingDriver.send", side_effect=NotSent("connection refused"))
    with refuse, BlockingClient(endpoint, deadline_seconds=0.01) as client:
        client.get("a")


@pytest.mark.parametrize(
    ("slip", "kind", "advice"),
    [
        (lambda client: FENCE.put("a", "1"), AttributeError, "use `lock.put`"),
        (lambda client: client.elect("e").put("a", "1"), AttributeError, "election.txn([Put(key, value)])"),
        (lambda client: Incumbent(b"v", FENCE).text, AttributeError, "value.decode()"),
        (lambda client: client.lock("x", timeout_seconds=SECOND), TypeError, "total_seconds()"),
        (lambda client: client.lock("x").acquire(SECOND), TypeError, "total_seconds()"),
        (lambda client: BlockingClient(deadline_seconds=SECOND), TypeError, "total_seconds()"),
        (lambda client: Compare("a").version >= 1, TypeError, "version > 0"),
        (lambda client: Compare("a").version <= 1, TypeError, "version < 2"),
        (lambda client: Compare("a").value == 1, TypeError, "mod_revision"),
        (lambda client: client.txn([Put("a", "1")]), TypeError, "then=[...]"),
        (lambda client: client.txn([], [Compare("a").version == 1]), TypeError, "compare=[...]"),
        (lambda client: refused_connection("localhost"), hraft.Unavailable, "nodes use 11000 by default"),
        (lambda client: BlockingClient(credentials=("u", "secret")), TypeError, "Credentials.of_password"),
    ],
)
def test_the_error_names_the_right_form(slip, kind, advice):
    def program():
        with BlockingClient("localhost:1") as client:
            slip(client)

    # A blocking client refuses to run in the reactor's thread.
    with ThreadPoolExecutor(1) as thread, pytest.raises(kind) as raised:
        thread.submit(program).result()
    assert advice in str(raised.value)
    assert "secret" not in str(raised.value)


def test_the_advice_adds_no_attribute_and_keeps_copies_working():
    leader = Incumbent(b"v", FENCE)
    assert not hasattr(FENCE, "put")
    assert leader == copy.deepcopy(leader) == pickle.loads(pickle.dumps(leader))


def test_only_ordering_an_unpadded_number_logs_a_warning_and_only_once(caplog):
    transactions._warn_of_byte_order.cache_clear()
    value = Compare("a").value
    comparisons = [value == "19", value != "19", value > "0019", value < "2027-03-01", value > "a"]
    assert caplog.messages == []
    comparisons += [value > "19", value < "-3"]
    assert ["byte by byte" in message for message in caplog.messages] == [True]


def test_a_missing_login_has_advice_for_python():
    error = hraft.LoginNeeded(_MISSING, "unauthenticated", 401)
    assert "HRAFT_TOKEN_FILE" in str(error)
    assert "credentials=" in str(error)
    assert error.detail == _MISSING


def test_the_unknown_outcome_of_a_client_has_both_documented_bases():
    assert issubclass(errors.OutcomeUnknown, hraft.ClientError)
    assert issubclass(errors.OutcomeUnknown, hraft.OutcomeUnknown)
