"""Targets for the Raft port: AMP boxes, the arguments of all commands, and complete connections on both sides."""

from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.logger import globalLogPublisher
from twisted.python.failure import Failure

from hraft.errors import BadMessage, HraftError, NotLeader, OutcomeUnknown, PeerUnreachable, WrongPeer
from hraft.peers.commands import COMMANDS, Fields, Hello
from hraft.peers.connection import PEER_HELLO_BYTES, Purpose
from hraft.peers.dialer import DialledConnection, connect
from hraft.peers.interface import (
    PEER_DIAL_TIMEOUT_SECONDS,
    ChangeOutcome,
    ClusterView,
    CompareState,
    ForwardChange,
    ForwardedResult,
    ForwardJoin,
    ForwardProposal,
    ForwardQuestion,
    ForwardReadIndex,
    JoinOutcome,
    PeerIdentity,
    QuestionAnswer,
    ReadIndex,
    Receivers,
    ServingState,
    ShareSightings,
    ShareView,
    StateHash,
)
from hraft.peers.listener import PEER_HELLO_TIMEOUT_SECONDS, AcceptedConnections
from hraft.peers.wire import MESSAGE_CODECS, BoxCodec, BoxParser, decode_message, encode_any_message, encode_message, serialized
from hraft.raft.types import AppendEntries, AppendEntriesResponse, TimeoutNow
from tests.peers.wire_cases import entry, received, received_by_general_parser
from tests.release.fuzz.target import Target, expect, same
from tests.release.fuzz.values import value_of

ME = PeerIdentity("c1", "n1", "n1:80")
OTHER = PeerIdentity("c1", "n2", "n2:80")
_HELLO_ARGUMENTS = Hello.makeArguments({"identity": OTHER, "to": "n1", "purpose": "messages"}, None)
HELLO = serialized({b"_ask": b"1", b"_command": b"Hello", **_HELLO_ARGUMENTS})
ANSWER = serialized({b"_answer": b"1", **Hello.makeResponse({"identity": OTHER}, None)})
_REQUESTS = (ForwardProposal(b"{}", 1), ForwardReadIndex(), ForwardJoin("n9", "n9:1", True))
_SHORT_BYTES = 4096


# --- boxes ----------------------------------------------------------------------------------------


def boxes_in(data: bytes, step: int = 0) -> tuple[list[dict[bytes, bytes]], str]:
    """Return the decoded boxes and the error, if any. The data arrives at once or in pieces."""
    parser, found = BoxParser(PEER_HELLO_BYTES), list[dict[bytes, bytes]]()
    try:
        for start in range(0, len(data), step or len(data) or 1):
            found.extend(parser.feed(data[start : start + (step or len(data))]))
    except BadMessage as error:
        return found, str(error).partition(", got")[0]
    return found, ""


def _boxes(data: bytes) -> None:
    found, reason = boxes_in(data)
    # AMP permits boxes without keys and with any number of them; the decoded data must match the input.
    same(data[: sum(len(serialized(box)) for box in found)], b"".join(map(serialized, found)), "the boxes' own bytes")
    for step in (1, 7):
        if len(data) <= _SHORT_BYTES:
            same((found, reason), boxes_in(data, step), f"the same in steps of {step}")


# --- the arguments of every command ---------------------------------------------------------------


def codecs() -> Iterator[tuple[str, BoxCodec[Any]]]:
    """Return all types of boxes by their owner."""
    for name, codec in MESSAGE_CODECS.items():
        yield name.decode(), codec
    for command in COMMANDS.values():
        for part, arguments in (("asked", command.arguments), ("answered", command.response)):
            yield from ((f"{command.__name__}, {part}", each.codec) for _, each in arguments if isinstance(each, Fields))


def _arguments(data: bytes) -> None:
    for box in boxes_in(data)[0]:
        for name, codec in codecs():
            try:
                value = codec.decode(box)
            except BadMessage:
                continue
            own = codec.encode(value)
            same(value, codec.decode(own), f"{name}: its own strings, read")
        try:
            message = decode_message(box)
        except BadMessage:
            continue
        same(message, decode_message(boxes_in(encode_message(message))[0][0]), "a message's own bytes, read")


# --- the fast path for common messages ------------------------------------------------------------


def _common_messages(data: bytes) -> None:
    """Send the input at once, and in two packets that are divided at a position that depends on the input."""
    cut = sum(data) % (len(data) + 1)
    for packets in ([data], [data[:cut], data[cut:]]):
        events = received(packets)
        same(received_by_general_parser(packets), events, "the result of the fast path")
        for kind, message in events:
            if kind == "message":
                same(encode_any_message(message), encode_message(message), "the bytes of the fast path")


# --- whole connections ----------------------------------------------------------------------------


class _Wire(StringTransport):
    """A transport that records whether it was closed."""

    def abortConnection(self) -> None:
        self.disconnecting = True


class _Node:
    """A peer that responds to every request, sometimes with an error."""

    def __init__(self) -> None:
        self.heard: list[Any] = []
        self._peer_id = "n2"
        self.receivers = Receivers(messages=self._take_all, chunk=self._take, request=self._ask)

    def admit(self, identity: PeerIdentity, is_passive: bool) -> None:
        """Accept any hello. A damaged hello can still be valid, and then names another node."""
        self._peer_id = identity.node_id

    def _take_all(self, envelopes: Any) -> None:
        for envelope in envelopes:
            self._take(envelope)

    def _take(self, envelope: Any) -> None:
        same((self._peer_id, "n1"), (envelope.sender, envelope.to), "who sent a message to whom")
        self.heard.append(envelope)

    def _ask(self, sender: str, request: Any) -> Deferred[Any]:
        same(self._peer_id, sender, "who asked")
        self.heard.append(request)
        if len(self.heard) % 3 == 0:
            return fail(NotLeader("n3"))
        if isinstance(request, ForwardProposal):
            return succeed(ForwardedResult(7, request.command))
        if isinstance(request, ForwardQuestion):
            return succeed(QuestionAnswer(b"answer"))
        if isinstance(request, ForwardChange):
            return succeed(ChangeOutcome(7, "n2"))
        if isinstance(request, CompareState):
            return succeed(StateHash("done", "1", "ab"))
        if isinstance(request, ShareView):
            return succeed(ClusterView(b"{}"))
        if isinstance(request, ShareSightings):
            return succeed(ServingState(True))
        return succeed(ReadIndex(9) if isinstance(request, ForwardReadIndex) else JoinOutcome("voter"))


@contextmanager
def no_defects() -> Iterator[None]:
    """Raise AssertionError for every logged failure, since peers and clients must not cause any."""
    logged: list[str] = []

    def observe(event: Any) -> None:
        if "log_failure" in event:
            logged.append(event["log_failure"].getTraceback())

    globalLogPublisher.addObserver(observe)
    try:
        yield
    finally:
        globalLogPublisher.removeObserver(observe)
    expect(not logged, "a defect was logged: " + "\n".join(logged)[-1500:])


def _accepted(data: bytes) -> None:
    """Send the input directly, and after a hello, at once and in small pieces."""
    for before, step in ((b"", len(data)), (HELLO, len(data)), (HELLO, 11)):
        clock, node, wire = Clock(), _Node(), _Wire()
        factory = AcceptedConnections(clock, ME, lambda connection: None, node.admit)
        factory.start(node.receivers)
        with no_defects():
            connection: Any = factory.buildProtocol(None)
            connection.makeConnection(wire)
            _feed(connection, wire, before, step or 1)
            was_greeted = connection.peer is not None
            _feed(connection, wire, data[: 300 * (step or 1)], step or 1)
            clock.advance(PEER_HELLO_TIMEOUT_SECONDS)
            expect(connection.peer is not None or not node.heard, f"heard before the hello: {node.heard!r:.300}")
            same(bool(before), was_greeted, "whether the hello was taken")
            _end(connection, clock)
        expect(not factory.connections, f"connections left: {factory.connections!r:.300}")


def _dialled(data: bytes) -> None:
    """Return the data that the accepting node sends before and after its response to the hello."""
    for before in (b"", ANSWER):
        clock, node, wire = Clock(), _Node(), _Wire()
        connection = DialledConnection(clock, ME, node.receivers)
        outcomes: list[Any] = []
        with no_defects():
            connect(_Endpoint(wire), connection, "n2", Purpose.MESSAGES).addBoth(outcomes.append)  # type: ignore[arg-type]
            _feed(connection, wire, before, len(before))
            answered = _asked(connection) if before else []
            _feed(connection, wire, data, len(data))
            clock.advance(PEER_DIAL_TIMEOUT_SECONDS)
            _end(connection, clock)
            for outcome in answered:
                expect(not isinstance(outcome, Failure) or outcome.check(HraftError), f"an untyped failure: {outcome!r}")
        same(len(_REQUESTS) if before else 0, len(answered), "how many questions had an end")
        same(1, len(outcomes), "how many outcomes a dial has")
        if isinstance(outcomes[0], Failure):
            expect(outcomes[0].check(PeerUnreachable, WrongPeer), f"an untyped failure: {outcomes[0]!r}")
            outcomes.clear()


def _asked(connection: DialledConnection) -> list[Any]:
    """Send each type of request; return the list of results."""
    outcomes: list[Any] = []
    for request in _REQUESTS:
        Deferred.fromCoroutine(connection.call(request)).addBoth(outcomes.append)
    return outcomes


def _feed(connection: Any, wire: _Wire, data: bytes, step: int) -> None:
    for start in range(0, len(data), max(1, step)):
        if not wire.disconnecting:
            connection.dataReceived(data[start : start + step])


def _end(connection: Any, clock: Clock) -> None:
    connection.connectionLost(Failure(OutcomeUnknown("the fuzzer hangs up")))
    same([], clock.getDelayedCalls(), "timers left after the end of a connection")


class _Endpoint:
    def __init__(self, wire: _Wire) -> None:
        self._wire = wire

    def connect(self, factory: Any) -> Deferred[Any]:
        protocol = factory.buildProtocol(None)
        protocol.makeConnection(self._wire)
        return succeed(protocol)


# --- samples --------------------------------------------------------------------------------------


def message_samples() -> list[bytes]:
    """Return every message and chunk twice."""
    random = Random("messages")
    kinds = [codec.subject for codec in MESSAGE_CODECS.values()]
    return [encode_message(value_of(kind, random)) for kind in kinds for _ in range(3)]


def _common_samples() -> list[bytes]:
    random = Random("common messages")
    single = []
    for number in (0, 7, 4711, 10**9, 10**18 - 1, 10**18):
        single.append(encode_message(AppendEntriesResponse(3, True, number, number + 1, 0, 0, number + 2, 5)))
        for entries in ((), (entry(number + 1),), (entry(number + 1), entry(number + 2, size_bytes=300))):
            single.append(encode_message(AppendEntries(7, number, 6, entries, number, 5)))
    single.append(encode_message(TimeoutNow(7)))
    return [*single, *(b"".join(random.choices(single, k=3)) for _ in range(10))]


def _box_samples() -> list[bytes]:
    random = Random("boxes")
    asked, answers = [], []
    for number, (name, codec) in enumerate(codecs(), 2):
        command, _, part = name.partition(", ")
        strings = codec.encode(value_of(codec.subject, random))
        if part == "asked":
            asked.append(serialized({b"_ask": b"%d" % number, b"_command": command.encode(), **strings}))
        elif part == "answered":
            answers.append(serialized({b"_answer": b"%d" % (2 + number % 3), **strings}))
    codes = (b"NotLeader", b"ChangeRefused.temporary", b"UNKNOWN", b"UNHANDLED", b"WrongPeer")
    errors = [serialized({b"_error": b"2", b"_error_code": code, b"_error_description": b"why"}) for code in codes]
    single = [HELLO, ANSWER, *message_samples(), *asked, *answers, *errors]
    return [*single, *(b"".join(random.choices(single, k=4)) for _ in range(10)), b"".join(answers), b"GET / HTTP/1.1\r\n\r\n"]


TARGETS = (
    Target("boxes", "a stream of AMP boxes, whole and in parts", _boxes, _box_samples),
    Target("arguments", "boxes, read as every command's question and answer", _arguments, _box_samples),
    Target("common-messages", "Raft messages, read with and without the fast path", _common_messages, _common_samples),
    Target("accepted", "what a peer says that dialled this node", _accepted, _box_samples),
    Target("dialled", "what a peer answers that this node dialled", _dialled, _box_samples),
)
