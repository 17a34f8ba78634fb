"""Shared by the tests of users: one user of each kind, their Authorization headers, and a site with these users."""

import json
from base64 import b64encode
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.task import Clock

from hraft.auth.logins import Logins
from hraft.auth.users import hash_password, hash_token
from hraft.kv.store import KeyValueStore
from hraft.kv.users import Rule, User
from hraft.server.security import ClusterUsers
from hraft.web.guard import Guard, Hosts
from tests.support.web_doubles import Client, Reply, SiteHarness

#: As cheap as a hash may be.
PASSWORD = hash_password(b"sesame:street", log_n=10)
_RULES = (Rule(b"web/", "write"), Rule(b"shared/", "read"))

USERS = {
    user.name: user
    for user in (
        User("admin", "admin", PASSWORD),
        User("writer", "write", tokens=(hash_token("of-writer"),)),
        User("reader", "read", tokens=(hash_token("of-reader"),)),
        User("web", "write", tokens=(hash_token("of-web"), hash_token("another")), rules=_RULES),
        User("guest", "read", tokens=(hash_token("of-guest"),), rules=(Rule(b"shared/", "read"),)),
    )
}

EVERYBODY: dict[str, str | None] = {
    "nobody": None,
    "wrong": "Bearer of-nobody",
    "reader": "Bearer of-reader",
    "writer": "Bearer of-writer",
    "web": "Bearer of-web",
    "guest": "Bearer of-guest",
    "admin": "Basic " + b64encode(b"admin:sesame:street").decode(),
}


def at_once(function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
    """A thread that takes no time."""
    return maybeDeferred(function, *arguments)


class GuardedSite:
    """A node with some keys, leases and sessions, and with users."""

    def __init__(self, **options: Any) -> None:
        self.clock = Clock()
        self.logins = Logins(USERS, options.pop("run_in_thread", at_once), self.clock.seconds)
        hosts = options.pop("hosts", Hosts(has_users=True))
        self.served = SiteHarness(guard=Guard(hosts, self.logins), **options)
        node = self.node = self.served.node
        node.is_fresh = True
        self.reset()

    def reset(self) -> None:
        """As in the beginning, and long after it: no recent failed logins. A new site would cost fifty times as much."""
        node = self.node
        node.state_machine = KeyValueStore()
        node.asked.clear()
        self.clock.advance(1000.0)
        for number, key in enumerate(("web/a", "shared/a", "other/a"), 1):
            node.put_line(number, b'{"op":"set","key":"%b","value":"SECRET-%b"}' % (key.encode(), key.encode()))
        for number, owner in ((11, "web"), (12, "writer"), (13, "")):
            node.put_line(number, b'{"op":"lease_grant","ttl_seconds":60,"owner":"%b"}' % owner.encode())
        for number, owner in ((21, "web"), (22, "writer"), (23, "")):
            node.put_line(number, b'{"op":"session_open","owner":"%b"}' % owner.encode())

    def ask(self, method: str, target: str, body: bytes | None = None, who: str | None = None, **headers: str) -> Reply:
        """One request on a connection of its own, to its answer or its beginning. `who` is one of EVERYBODY."""
        client = self.begin(method, target, body, who, **headers)
        if target == "/v1/requests":  # It counts for some seconds.
            self.served.clock.advance(10.0)
        if not (received := client.received()):  # A large response is rendered in later turns.
            self.served.clock.pump([0.001] * 10)
            received = client.received()
        head, _, content = received.partition(b"\r\n\r\n")
        client.hang_up()
        first, *lines = head.decode("latin-1").split("\r\n")
        told = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
        return Reply(int(first.split(" ")[1]), told, content)

    def begin(self, method: str, target: str, body: bytes | None = None, who: str | None = None, **headers: str) -> Client:
        said = EVERYBODY[who] if who is not None else None
        lines = [f"{method} {target} HTTP/1.1", *([] if "Host" in headers else ["Host: localhost"])]
        lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
        lines += [] if said is None else [f"Authorization: {said}"]
        lines += [] if body is None else [f"Content-Length: {len(body)}"]
        client = self.served.connect()
        client.send("\r\n".join([*lines, "", ""]).encode("latin-1") + (body or b""))
        return client


class SharedUsers(GuardedSite):
    """A node that follows the users of its cluster, and has USERS in its file."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.reset()

    def reset(self) -> None:
        """Forget the users of the cluster."""
        super().reset()
        ClusterUsers(self.node, self.logins)  # type: ignore[arg-type]

    def ask(self, method: str, target: str, body: bytes | None = None, who: str | None = None, **headers: str) -> Reply:
        reply = super().ask(method, target, body, who, **headers)
        for observer in self.node.observers:
            observer.applied()
        return reply

    def change(self, method: str, target: str, body: Any = None, who: str = "admin", **headers: str) -> tuple[int, Any]:
        """Send a request with JSON, and return the status, and the error code or the whole response."""
        reply = self.ask(method, target, None if body is None else json.dumps(body).encode(), who, **headers)
        return reply.status, reply.json().get("code") or reply.json()

    def login(self, user: str, password: str) -> int:
        """Return the status of a request with this password."""
        return self.ask("GET", "/v1/user", Authorization=basic(user, password)).status


def basic(user: str, password: str) -> str:
    return "Basic " + b64encode(f"{user}:{password}".encode()).decode()
