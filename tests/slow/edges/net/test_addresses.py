"""The slow tests that belong to tests/net/test_addresses.py."""

from __future__ import annotations

from hypothesis import example, given
from hypothesis import strategies as st

from hraft.errors import BadAddress
from hraft.net.addresses import (
    Address,
    parse_address,
    parse_advertised,
    parse_listening,
    parse_target,
)

WRITTEN = st.text(st.sampled_from("ab1:[].%=\\ \x00é٣0-/tcpsl"), max_size=30) | st.text(max_size=30)


@given(WRITTEN)
@example("[::1%]:1")
@example("[%]:1")
@example("tcp:\\")
@example("é:1")
@example(":0")
def test_parsing_raises_only_bad_address(text: str) -> None:
    """Any input gives an address or BadAddress, and never another exception."""
    for parse in (parse_address, parse_listening, parse_target, parse_advertised):
        try:
            where = parse(text)
        except BadAddress as error:
            assert "\n" not in str(error)
            continue
        if isinstance(where, Address):
            assert where == parse_address(str(where), lowest_port=0)
            assert not where.dialable.is_everywhere
