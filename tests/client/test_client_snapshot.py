"""`TwistedClient.snapshot`: a backup is passed on in pieces, and a part of it is never taken for the whole."""

from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import ConnectionLost
from twisted.python.failure import Failure
from twisted.web.client import ResponseDone

from hraft import limits
from hraft.client.errors import Refused, Unavailable
from hraft.client.watch_stream import CLIENT_WATCH_SILENCE_SECONDS
from tests.client.client_cases import ClientTestCase
from tests.support.fake_cluster import PausableTransport, ReceivedRequest, Response


class SlowResponse(Response):
    """A response whose pieces arrive when the test sends them."""

    protocol: Any = None

    def deliverBody(self, protocol: Any) -> None:
        self.protocol = protocol
        self.transport = PausableTransport()
        protocol.makeConnection(self.transport)


def answers(response: Any) -> Any:
    def answer(received: ReceivedRequest) -> Deferred[Any]:
        return succeed(response)

    return answer


class DownloadTests(ClientTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.written: list[bytes] = []

    def begun(self) -> tuple[SlowResponse, Deferred[None]]:
        response = SlowResponse(200, b"")
        self.cluster.faults.append(answers(response))
        return response, self.begin(self.client.snapshot(self.written.append))

    def test_piece_by_piece(self) -> None:
        """Nothing is collected in memory, because the store may be larger."""
        response, done = self.begun()
        response.protocol.dataReceived(b"one")
        self.assertEqual([b"one"], self.written)
        response.protocol.dataReceived(b"two")
        self.assertNoResult(done)
        response.protocol.connectionLost(Failure(ResponseDone()))
        self.successResultOf(done)
        self.assertEqual([b"one", b"two"], self.written)
        self.assertEqual([], self.cluster.clock.getDelayedCalls())

    def test_it_breaks_off(self) -> None:
        """If the connection breaks, the download fails and does not start again after the written part."""
        response, done = self.begun()
        response.protocol.dataReceived(b"one")
        response.protocol.connectionLost(Failure(ConnectionLost()))
        self.assertIn("interrupted", str(self.failureResultOf(done, Unavailable).value))
        self.assertEqual(1, len(self.requests("GET", "/v1/snapshot")))

    def test_nothing_comes_any_more(self) -> None:
        """Only silence is limited, not the duration of the whole download."""
        response, done = self.begun()
        for _ in range(10):
            self.cluster.advance(CLIENT_WATCH_SILENCE_SECONDS - 1)
            response.protocol.dataReceived(b"x")
        self.assertNoResult(done)
        self.cluster.advance(CLIENT_WATCH_SILENCE_SECONDS + 1)
        self.assertIn("no data for", str(self.failureResultOf(done, Unavailable).value))

    def test_a_full_disk(self) -> None:
        """An error of `write` is raised to the caller, and ends the download."""

        def full(data: bytes) -> None:
            raise OSError(28, "No space left on device")

        response = SlowResponse(200, b"")
        self.cluster.faults.append(answers(response))
        done = self.begin(self.client.snapshot(full))
        response.protocol.dataReceived(b"one")
        self.failureResultOf(done, OSError)
        response.protocol.dataReceived(b"two")

    def test_another_node_has_it(self) -> None:
        """Nodes that are down, have no leader or are busy with other backups are skipped."""
        busy = Response(429, {"code": "too_many_backups", "detail": "two"})
        none = Response(503, {"code": "no_leader", "detail": "none"})
        self.cluster.faults += [self.cluster.lose_request, answers(busy), answers(none), answers(Response(200, b"all"))]
        self.done(self.client.snapshot(self.written.append), 5)
        self.assertEqual([b"all"], self.written)

    def test_none_has_it(self) -> None:
        """If no node responds, the error has the last reason."""
        for number in range(3):
            self.cluster.kill(number)
        self.fails(Unavailable, self.client.snapshot(self.written.append), limits.CLIENT_DEADLINE_SECONDS + 1)

    def test_refused(self) -> None:
        """A node that does not permit the download ends it, because the others would not either."""
        self.cluster.faults.append(answers(Response(403, {"code": "forbidden", "detail": "not you"})))
        error = self.fails(Refused, self.client.snapshot(self.written.append))
        self.assertEqual(("forbidden", []), (error.code, self.written))
