"""The store adds to a number. It accepts the same values as the clients of hraft 0.2, which may count the same key."""

import re
import sys
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hraft.errors import BadCommand
from hraft.kv import keyspace
from hraft.kv.commands import Increment, Put, Set, Transaction, encode_command
from hraft.kv.counters import number_in
from hraft.kv.store import KeyValueStore


def increment(value, amount=1):
    """Return the store after a transaction that increments this value and sets another key, and the result."""
    store = KeyValueStore()
    store.apply(1, encode_command(Set(b"n", value)))
    transaction = Transaction(then=(Put(b"other", b""), Increment(b"n", amount)))
    return store, store.apply(2, encode_command(transaction))


@pytest.mark.parametrize(
    ("value", "expected"),
    [(b"41", b"42"), (b" +007\r\n", b"8"), (b"-1", b"0"), (b"\t-0\x0b\x0c", b"1"), (b"9" * 1000, b"1" + b"0" * 1000)],
)
def test_numbers(value, expected):
    """As people write them, and larger than any machine word."""
    store, result = increment(value)
    assert expected == result.results[1].record.value == store.get(b"n").value


@pytest.mark.parametrize(
    "value", [b"", b" ", b"1.0", b"1e3", b"1_000", b"1 2", b"- 1", b"0x10", b"NaN", "٣".encode(), b"\xa01", b"1\x1c", b"1" * 1001]
)
def test_other_values_are_refused(value):
    """Nothing changes, also not by the other operations of the transaction."""
    store, result = increment(value)
    assert ("not_a_number", 1, value) == (result.code, store.revision, store.get(b"n").value)


@given(st.lists(st.sampled_from([bytes([byte]) for byte in b" \t\n\r\v\f\x1c\x85\xa0\0+-07_"]), max_size=5).map(b"".join))
def test_numbers_follow_the_grammar_of_feature_level_2(value):
    """Another grammar would replay a log to another state."""
    assert (int(value) if re.fullmatch(rb"\s*[+-]?[0-9]{1,1000}\s*", value) else None) == number_in(value)


def test_a_sum_with_too_many_digits_is_stored_and_then_refused():
    """The manual says so, and logs of feature level 2 depend on it."""
    store, _ = increment(b"9" * 1000)
    result = store.apply(3, encode_command(Transaction(then=(Increment(b"n", -1),))))
    assert "not_a_number" == result.code


def test_an_increment_scans_its_value_once(monkeypatch):
    """A value may have a million spaces, and a transaction 128 increments."""
    scan = Mock(wraps=number_in)
    monkeypatch.setattr(keyspace, "number_in", scan)
    increment(b" 41")
    scan.assert_called_once_with(b" 41")


def test_the_limit_of_digits_of_a_process_does_not_matter():
    """One member may run with PYTHONINTMAXSTRDIGITS."""
    before = sys.get_int_max_str_digits()
    sys.set_int_max_str_digits(640)
    try:
        assert b"2" * 1000 == increment(b"1" * 1000, 10**1000 // 9)[0].get(b"n").value
    finally:
        sys.set_int_max_str_digits(before)


def test_an_amount_that_is_too_large():
    """It never reaches the log."""
    with pytest.raises(BadCommand, match="1,000 digits"):
        KeyValueStore().check(encode_command(Transaction(then=(Increment(b"n", 10**1000),))))
