"""The protobuf form of etcd's messages, compared with what Google's library writes."""

import pytest
from msgspec import Struct

from hraft.etcd import messages as m
from hraft.etcd.protobuf import decode, encode, framed_in_steps
from hraft.steps import run_to_completion
from hraft.web.bodies import STEP_RECORDS_COUNT

HEADER = m.ResponseHeader(2**63 - 1, 5, 300, 2)
KV = m.KeyValue(b"a", 2, 300, 3, b"\xff" * 130, 77)
HEADER_HEX = "0a1108ffffffffffffffff7f100518ac022002"
KV_HEX = f"0a0161100218ac0220032a8201{'ff' * 130}304d"
#: Recorded from python-etcd3 0.12 and protobuf 3.20.
RECORDED: dict[str, tuple[str, Struct]] = {
    "range": (
        "0a0161120100180520ffffffffffffffffff01280230043801400148015001580260036804",
        m.RangeRequest(
            *(b"a", b"\0", 5, -1, m.SortOrder.DESCEND, m.SortTarget.VALUE, True, True, True),
            *(1, 2, 3, 4),
        ),
    ),
    "range response": (
        f"{HEADER_HEX}129101{KV_HEX}12090a016210011801200118012003",
        m.RangeResponse(HEADER, [KV, m.KeyValue(b"b", 1, 1, 1)], True, 3),
    ),
    "put": ("0a01611201311807200128013001", m.PutRequest(b"a", b"1", 7, True, True, True)),
    "put response": (f"{HEADER_HEX}129101{KV_HEX}", m.PutResponse(HEADER, KV)),
    "delete": ("0a01611201621801", m.DeleteRangeRequest(b"a", b"b", True)),
    "delete response": (f"{HEADER_HEX}10011a9101{KV_HEX}", m.DeleteRangeResponse(HEADER, 1, [KV])),
    "transaction with empty operations": (
        "0a09080110041a016140090a0a080310031a01613a017812020a00120512030a01611a0222001a051a030a0171",
        m.TxnRequest(
            [
                m.Compare(m.CompareResult.GREATER, m.CompareTarget.LEASE, b"a", lease=9),
                m.Compare(m.CompareResult.NOT_EQUAL, m.CompareTarget.VALUE, b"a", value=b"x"),
            ],
            [m.RequestOp(m.RangeRequest()), m.RequestOp(request_put=m.PutRequest(b"a"))],
            [m.RequestOp(request_txn=m.TxnRequest()), m.RequestOp(request_delete_range=m.DeleteRangeRequest(b"q"))],
        ),
    ),
    "transaction's response": (
        f"{HEADER_HEX}10011a0612040a0218041a0422020a00",
        m.TxnResponse(
            HEADER,
            True,
            [
                m.ResponseOp(response_put=m.PutResponse(m.ResponseHeader(revision=4))),
                m.ResponseOp(response_txn=m.TxnResponse(m.ResponseHeader())),
            ],
        ),
    ),
    "lease/grant": ("080a1003", m.LeaseGrantRequest(10, 3)),
    "lease": (f"{HEADER_HEX}100318ffffffffffffffffff01203c2a01612a0162", m.LeaseResponse(HEADER, 3, -1, 60, [b"a", b"b"])),
    "leases": (f"{HEADER_HEX}12020804", m.LeaseLeasesResponse(HEADER, [m.LeaseStatus(4)])),
    "members": (
        f"{HEADER_HEX}121e080512026e311a0a687474703a2f2f613a31220a687474703a2f2f613a32",
        m.MemberListResponse(HEADER, [m.Member(5, "n1", ["http://a:1"], ["http://a:2"])]),
    ),
    "status": (f"{HEADER_HEX}1205332e352e301805200628073008", m.StatusResponse(HEADER, "3.5.0", 5, 6, 7, 8)),
    "alarms": (f"{HEADER_HEX}120408051001", m.AlarmResponse(HEADER, [m.AlarmMember(5, m.AlarmType.NOSPACE)])),
    "watch": (
        "0a0c0a0161120162180420013001",
        m.WatchRequest(m.WatchCreateRequest(b"a", b"b", 4, True, prev_kv=True)),
    ),
    "cancellation of watch 0": ("1200", m.WatchRequest(cancel_request=m.WatchCancelRequest())),
    "events": (
        f"{HEADER_HEX}10ffffffffffffffffff011801200128053201785a9d01080112050a016118071a9101{KV_HEX}",
        m.WatchResponse(
            *(HEADER, -1, True, True, 5, "x"),
            events=[m.Event(m.EventType.DELETE, m.KeyValue(b"a", mod_revision=7), KV)],
        ),
    ),
}


@pytest.mark.parametrize("name", RECORDED)
def test_as_googles_library(name: str) -> None:
    """Both ways. Fields without a value are left out, and messages without fields are not."""
    data, message = RECORDED[name]
    assert bytes.fromhex(data) == encode(message)
    assert message == decode(type(message), bytes.fromhex(data))


def test_newer_and_odd_clients() -> None:
    """Unknown fields of any type are skipped, unknown enum values mean the default, and lists may be packed or not."""
    unknown = "f80105" + "f9010000000000000000" + "fa010161" + "fd0100000000"
    assert m.PutRequest(b"a") == decode(m.PutRequest, bytes.fromhex(f"{unknown}0a0161{unknown}"))
    assert m.RangeRequest(b"a") == decode(m.RangeRequest, bytes.fromhex("0a01612807"))
    for filters in ("28002801", "2a020001"):
        assert [m.FilterType.NOPUT, m.FilterType.NODELETE] == decode(m.WatchCreateRequest, bytes.fromhex(filters)).filters


@pytest.mark.parametrize(
    "data",
    ["0a", "0a05", "0a0561", "80", "0b", "08" + "ff" * 11, "0801", "2a01", "f9010000", "12", "0a" + "ff" * 9 + "01"],
)
def test_invalid_messages_are_refused(data: str) -> None:
    """Each is refused with the same error, also a field of another type."""
    with pytest.raises(ValueError):
        decode(m.PutRequest, bytes.fromhex(data))


def test_small_requests_that_are_much_work() -> None:
    """2 MiB can have a million fields, or messages that are nested thousands of times."""
    for kind, data in (
        (m.TxnRequest, b"\x12\x00" * 20_000),
        (m.PutRequest, b"\x18\x01" * 20_000),
        (m.WatchCreateRequest, b"\x2a\xa0\x9c\x01" + b"\0" * 20_000),
    ):
        with pytest.raises(ValueError, match="too many fields"):
            decode(kind, data)
    data = b""
    for _ in range(200):
        inner = b"\x22" + bytes((len(data) & 127 | 128, len(data) >> 7)) + data
        data = b"\x12" + bytes((len(inner) & 127 | 128, len(inner) >> 7)) + inner
    with pytest.raises(ValueError, match="too many nested messages"):
        decode(m.TxnRequest, data)


def test_a_large_response_in_steps() -> None:
    """It has the same fields, in another order, and is given up when it exceeds the limit."""
    kvs = [m.KeyValue(b"%d" % number, 1, 1, 1, b"x") for number in range(3 * STEP_RECORDS_COUNT)]
    response = m.RangeResponse(HEADER, kvs, True, 7)
    expected = encode(response)
    steps = framed_in_steps(response, 10**9)
    next(steps)
    found = run_to_completion(steps)[5:]
    assert decode(m.RangeResponse, expected[:0] + found).kvs[-1].key == b"%d" % (3 * STEP_RECORDS_COUNT - 1)
    assert len(expected) == len(found)
    with pytest.raises(m.ResponseTooLarge):
        run_to_completion(framed_in_steps(m.RangeResponse(HEADER, [KV] * 3 * STEP_RECORDS_COUNT), 1000))
