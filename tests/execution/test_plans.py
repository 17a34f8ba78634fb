"""Handlers only make plans, so they are tested without a node; and the executor carries out plans of any protocol."""

from collections.abc import Callable
from typing import Any, get_args

import pytest
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.task import Clock

from hraft.errors import LeaseNotFound
from hraft.execution.permissions import Keys, LeaseAccess, SessionAccess, Touch, touches_of
from hraft.execution.plans import LOCAL, Call, Executor, Plan, Read, Then, Write, uses
from hraft.http.messages import Request
from hraft.http.turns import Scheduler
from hraft.kv.commands import (
    AdvanceTime,
    BeginRestore,
    CloseSession,
    Command,
    Compact,
    Delete,
    DeleteRange,
    EnableHistory,
    EraseHistory,
    ExpireLeases,
    FinishRestore,
    GetRange,
    GrantLease,
    Once,
    OpenSession,
    Put,
    RaiseRevision,
    RemoveUser,
    RenewLease,
    RevokeLease,
    Set,
    SetMany,
    SetUser,
    Simple,
    Transaction,
    UploadBackup,
    Withdraw,
)
from hraft.kv.users import User
from hraft.steps import Steps
from hraft.web.store.kv import KeyValueApi
from tests.support.web_doubles import FakeNode


def request(method: str, target: str, body: bytes = b"", **headers: str) -> Request:
    path, _, query = target.partition("?")
    found = tuple((name.replace("_", "-").encode(), value.encode()) for name, value in headers.items())
    return Request(method.encode(), path.encode(), query.encode(), body, found)


@pytest.mark.parametrize(
    ("asked", "command"),
    [
        (request("PUT", "/v1/kv/a", b"1"), Set(b"a", b"1")),
        (request("PUT", "/v1/kv/a", b"1", idempotency_key="7/1"), Once(7, 1, Set(b"a", b"1"))),
        (request("PUT", "/v1/kv/a?lease=5", b"1"), Transaction((), (Put(b"a", b"1", 5),))),
    ],
)
def test_a_put_becomes_a_command(asked: Request, command: Command) -> None:
    """One without conditions stays a Set, which is four times as fast to apply as a transaction."""
    plan = KeyValueApi().put(asked, b"a")
    assert plan.command == command
    assert plan.location is None


def test_a_redirected_write_keeps_its_query() -> None:
    """The leader gets the same request."""
    plan = KeyValueApi().put(request("PUT", "/v1/kv/a%20b?redirect&prev", b"1"), b"a b")
    assert plan.location == b"/v1/kv/a%20b?redirect&prev"


#: What each command uses. A new command needs a row, and a place in `touches_of`.
USED: dict[type[Any], tuple[Any, set[Touch]]] = {
    Set: (Set(b"a", b""), {Keys(b"a", None, "write")}),
    Delete: (Delete(b"a"), {Keys(b"a", None, "write")}),
    SetMany: (SetMany(((b"a", b""), (b"b", b""))), {Keys(b"a", None, "write"), Keys(b"b", None, "write")}),
    Transaction: (
        Transaction((), (Put(b"a", b"", 5),), (DeleteRange(b"b", b"c"), Transaction((), (GetRange(b"d"),)))),
        {Keys(b"a", None, "write"), LeaseAccess(5), Keys(b"b", b"c", "write"), Keys(b"d")},
    ),
    GrantLease: (GrantLease(5), set()),
    RevokeLease: (RevokeLease(5), {LeaseAccess(5)}),
    Compact: (Compact(5), set()),
    RaiseRevision: (RaiseRevision(5), set()),
    OpenSession: (OpenSession(), set()),
    CloseSession: (CloseSession(7), {SessionAccess(7)}),
    Withdraw: (Withdraw(8, (1,)), {SessionAccess(8)}),
    SetUser: (SetUser(User("ada", "read")), set()),
    EnableHistory: (EnableHistory("a", 1, 1), set()),
    EraseHistory: (EraseHistory("a"), set()),
    RemoveUser: (RemoveUser("ada"), set()),
    BeginRestore: (BeginRestore(5, 100, 100, 0), set()),
    UploadBackup: (UploadBackup(5, 0, b""), set()),
    FinishRestore: (FinishRestore(5, 0), set()),
}


def test_every_command_declares_what_it_uses() -> None:
    """So a handler cannot write a key that was not checked. Only the leader itself ends and renews leases, and sets the time."""
    assert {*get_args(Simple)} - {ExpireLeases, RenewLease, AdvanceTime} == set(USED)
    for command, touches in USED.values():
        assert {*touches_of(command)} == touches
        assert {*uses(Write(Once(7, 1, command), lambda _: None))} == {*touches, SessionAccess(7)}


class Executed:
    """A node, and what its executor returns."""

    def __init__(self) -> None:
        self.node, self.clock = FakeNode(is_fresh=True), Clock()
        self.executor = Executor(self.node, Scheduler(self.clock), self.clock.seconds)  # type: ignore[arg-type]

    def result_of(self, plan: Plan[Any]) -> Any:
        results: list[Any] = []
        deferred: Deferred[Any] = maybeDeferred(self.executor.execute, plan)
        deferred.addBoth(results.append)
        self.clock.advance(0)
        return results[0]


def steps(result: object) -> Steps[object]:
    for _ in range(5):
        yield
    return result


def revision(store: Any) -> object:
    return steps(store.revision)


async def written(node: Any) -> Plan[object]:
    return Write(Set(b"a", b"1"), lambda result: Read((), lambda store: (result.revision, store.get(b"a").value)))


@pytest.mark.parametrize(
    ("make", "expected"),
    [
        (lambda: 3, 3),
        (lambda: Read((), revision), 0),
        (lambda: Read((), revision, LOCAL), 0),
        (lambda: Then(Read((), revision), lambda found: steps(found + 5)), 5),
        (lambda: Call(written), (1, b"1")),
    ],
)
def test_answers_can_be_values_steps_and_further_plans(make: Callable[[], Plan[Any]], expected: object) -> None:
    """Responses of HTTP are only one kind of value."""
    assert Executed().result_of(make()) == expected


def test_a_rejected_write() -> None:
    """It fails with the error of the store, and has no answer."""
    failure = Executed().result_of(Write(RevokeLease(5), lambda _: pytest.fail("it was not carried out")))
    assert failure.check(LeaseNotFound)
