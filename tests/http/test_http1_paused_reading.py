"""TLS delivers all records of one read, even if the connection has paused reading after the first record."""

from contextlib import suppress

import pytest
from twisted.internet.defer import Deferred

from hraft.auth.logins import FAILED_LOGINS_OF_USER_COUNT
from hraft.http.http1 import REFUSED_LINGER_SECONDS
from tests.support.users_doubles import EVERYBODY, GuardedSite, basic
from tests.support.web_doubles import TlsClient, get

SIZES = pytest.mark.parametrize("size_bytes", [1, 20_000, 100_000])


class SlowLogins:
    """A site whose login checks wait for the leader, and a TLS connection to that site."""

    def __init__(self) -> None:
        self.site = GuardedSite()
        self.client = TlsClient(self.site.served.site)
        self.checks: list[Deferred[bool]] = []

    def put(self, authorization: str, size_bytes: int, pipelined: bytes = b"") -> None:
        """Send the headers and the body in separate TLS records, which arrive in the same read."""
        self.site.logins._catch_up = self._catch_up
        head = get("/v1/kv/a", f"Authorization: {authorization}", f"Content-Length: {size_bytes}", method="PUT")
        self.client._tls.send(head)
        self.client.send(b"x" * size_bytes + pipelined)

    def _catch_up(self, age_seconds: float) -> Deferred[bool]:
        self.checks.append(Deferred())
        return self.checks[-1]

    def statuses(self, is_confirmed: bool = True) -> list[int]:
        """Finish the login checks in their order, and return the statuses of all responses."""
        with suppress(IndexError):
            while True:
                self.checks.pop(0).callback(is_confirmed)
                self.site.served.clock.advance(0.01)
        self.site.served.clock.advance(REFUSED_LINGER_SECONDS)
        return [int(response[:3]) for response in self.client.received().split(b"HTTP/1.1 ")[1:]]


@SIZES
@pytest.mark.parametrize(("who", "is_confirmed", "status"), [("wrong", True, 401), ("reader", True, 403), ("wrong", False, 503)])
def test_a_refusal_is_sent_although_the_body_arrives_during_the_login_check(who, is_confirmed, status, size_bytes):
    logins = SlowLogins()
    logins.put(EVERYBODY[who], size_bytes)
    assert [status] == logins.statuses(is_confirmed)
    assert logins.site.node.state_machine.get(b"a") is None


@SIZES
def test_too_many_failed_logins_are_reported_although_the_body_arrives_during_the_login_check(size_bytes):
    logins = SlowLogins()
    for number in range(FAILED_LOGINS_OF_USER_COUNT):
        logins.site.ask("GET", "/v1/user", Authorization=basic("admin", f"wrong{number}"))
    logins.put(basic("admin", "wrong"), size_bytes)
    assert [429] == logins.statuses()


@SIZES
def test_requests_that_arrive_during_a_successful_login_check_are_answered_in_order(size_bytes):
    logins = SlowLogins()
    logins.put(EVERYBODY["writer"], size_bytes, get("/v1/kv/missing", f"Authorization: {EVERYBODY['reader']}"))
    assert [200, 404] == logins.statuses()
    assert b"x" * size_bytes == logins.site.node.state_machine.get(b"a").value
    assert "producing" == logins.client.transport.producerState
