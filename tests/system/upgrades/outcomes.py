"""Sends forms of requests to real nodes, and returns their outcomes without what differs between any two clusters."""

import http.client
import json
import re
from base64 import b64decode, b64encode
from contextlib import closing
from dataclasses import replace
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from hraft.auth.users import hash_token
from hraft.etcd.service import number_of
from tests.support.processes import PATIENCE_SECONDS, Node
from tests.system.upgrades.forms import EXPIRING_SECONDS, GRANTED_SECONDS, HOUR_SECONDS, PASSWORD_HASH, PLAIN_KEYS, Form, Request

#: The token of the admin in the user file of all nodes.
ROOT_TOKEN = "root"

_ADA = {"user": "ada", "role": "read", "password_hash": PASSWORD_HASH, "token_hashes": [hash_token("ada")]}
#: Fields that identify a cluster or a node, are random, or are a text for people, and the headers of the parts of a batch.
_IGNORED = {"cluster_id", "member_id", "raft_term", "headers", "token", "hash", "detail"}
_IDS = {"lease", "id", "ID", "client"}
_TIMES = {"remaining", "TTL"}
_PLACEHOLDER = re.compile(r"<(r\+\d+|[a-z_]+)>")


class Outcome(NamedTuple):
    """The status and the body of each response, and afterwards the revision, the keys, the leases and the users."""

    responses: list[tuple[int, Any]]
    state: Any


class Sender:
    """Sends each form to a store in the prepared state (`tests.system.upgrades.forms`). Close it at the end."""

    def __init__(self, leader: Node) -> None:
        self._connections: dict[int, http.client.HTTPConnection] = {}
        self._values: dict[str, Any] = {}
        #: The placeholders of ids and texts. New ids are numbered in the order in which they appear.
        self._names: dict[str, str] = {}
        self._base_revision = 0
        #: A node that has applied all writes.
        self._up_to_date: Node | None = None
        self.use_leader(leader)
        for _ in range(3):  # The lowest revisions must be in the past.
            self._call("PUT", "/v1/kv/b", b"")
        self._call("POST", "/v1/users", _ADA)
        self._prepared_users = self._call("GET", "/v1/users")["users"]
        self._prepare(self._read_state(leader))
        self.prepared_state = self._comparable_state(self._read_state(leader))

    def use_leader(self, leader: Node) -> None:
        self._leader = leader
        self._values.update(leader=leader.node_id, leader_number=number_of(leader.node_id), leader_address=leader.raft_address)

    def close(self) -> None:
        for connection in self._connections.values():
            connection.close()

    def outcome(self, form: Form, receiver: Node, is_refusal=lambda status, body: False) -> Outcome:
        """Send the requests of a form, up to the first whose response is a refusal."""
        if "<session>" in repr(form):
            self._values["session"] = int(self._call("POST", "/v1/sessions")["client"])
            self._up_to_date = None
        self._names = {str(value): f"<{name}>" for name, value in self._values.items()}
        responses = []
        for request in form:
            if self._up_to_date is not receiver:  # Some requests read only what the receiver has applied.
                self._call("GET", "/v1/kv?count_only", node=receiver)
            self._up_to_date = receiver if request.method == "GET" else None
            status, body = self._send(self._filled(request), receiver.http_port)
            responses.append((status, self._comparable(body)))
            if is_refusal(*responses[-1]):
                break
        if all(request.method == "GET" for request in form):  # A change would show in the state after the next form.
            return Outcome(responses, self.prepared_state)
        state, self._up_to_date = self._read_state(receiver), receiver
        outcome = Outcome(responses, self._comparable_state(state))
        if outcome.state != self.prepared_state or len(form) > 1:  # The history may have changed, too.
            self._prepare(state)
        return outcome

    # --- the state -------------------------------------------------------------------------------

    def _read_state(self, node):
        return {
            **self._call("GET", "/v1/kv", node=node),
            "leases": self._call("GET", "/v1/leases", node=node)["leases"],
            "users": self._call("GET", "/v1/users", node=node)["users"],
        }

    def _comparable_state(self, state):
        unchanged_users = [user["user"] for user in state["users"] if user in self._prepared_users]
        return self._comparable({**state, "unchanged_users": unchanged_users})

    def _prepare(self, state):
        """Turn this state into the prepared one."""
        self._up_to_date = None
        if state["users"] != self._prepared_users:
            for user in state["users"]:
                if not user["is_in_file"]:
                    self._call("DELETE", f"/v1/users/{user['user']}")
            self._call("POST", "/v1/users", _ADA)
        self._base_revision = self._call("DELETE", "/v1/kv?prefix=&all")["revision"]
        leases = {lease["id"] for lease in self._call("GET", "/v1/leases?level=stale")["leases"]}
        if self._values.get("granted") not in leases:
            self._values["granted"] = self._call("POST", "/v1/leases", {"ttl": GRANTED_SECONDS})["id"]
        granted = self._values["granted"]
        for lease in leases - {granted}:
            self._call("DELETE", f"/v1/leases/{lease}")
        puts = [{"key": key, "value": value, "lease": granted if leased else None} for key, value, leased in PLAIN_KEYS]
        self._call("POST", "/v1/txn", {"then": [{"put": put} for put in puts]})
        self._values["expiring"] = self._call("PUT", f"/v1/kv/a?ttl={EXPIRING_SECONDS}", b"1")["lease"]
        self._values["lock_key"] = b64encode(b"L/%x" % granted).decode()
        self._values.pop("session", None)
        self._names = {str(value): f"<{name}>" for name, value in self._values.items()}

    # --- placeholders ----------------------------------------------------------------------------

    def _value(self, name):
        return self._base_revision + int(name[2:]) if name.startswith("r+") else self._values[name]

    def _filled(self, request):
        def text(template):
            return _PLACEHOLDER.sub(lambda found: str(self._value(found[1])), template)

        def document(part):
            if isinstance(part, dict):
                return {name: document(value) for name, value in part.items()}
            if isinstance(part, list | tuple):
                return list(map(document, part))
            if isinstance(part, str) and part.startswith("<session>/"):  # The Idempotency-Key of a part of a batch.
                return text(part)
            return self._value(part[1:-1]) if isinstance(part, str) and _PLACEHOLDER.fullmatch(part) else part

        headers = {name: text(value) for name, value in request.headers.items()}
        return replace(request, path=text(request.path), body=document(request.body), headers=headers)

    def _comparable(self, part, name=""):
        if isinstance(part, dict):
            part = _without_lease_in_key(part)
            return {name: self._comparable(value, name) for name, value in sorted(part.items()) if name not in _IGNORED}
        if isinstance(part, list):
            return [self._comparable(item, name) for item in part]
        if not part:
            return part
        if name.endswith("revision") or name == "rev":
            return f"<r+{int(part) - self._base_revision}>"
        if name in _TIMES:
            return f"{round(float(part) / HOUR_SECONDS)} hours"
        if name in _IDS and str(part).isdecimal():
            return self._names.setdefault(str(part), f"<new {sum(each.startswith('<new') for each in self._names.values())}>")
        return self._names.get(part, part) if name in ("id", "key", "leader") else part

    # --- HTTP ------------------------------------------------------------------------------------

    def _call(self, method, path, body=None, node=None):
        status, document = self._send(Request(method, path, body), (node or self._leader).http_port)
        assert status < 300, (method, path, document)
        return document

    def _send(self, request, port):
        """Return the status and the body. Follow a redirect to the leader."""
        if request.lines_count or request.describes_node:  # The response may never end.
            with closing(_connection(port)) as connection:
                response = _response(connection, request)
                if request.describes_node:
                    return response.status, None
                if response.status != 200:
                    return response.status, _decoded(response.read())
                return 200, [_decoded(response.readline()) for _ in range(request.lines_count)]
        if port not in self._connections:
            self._connections[port] = _connection(port)
        response = _response(self._connections[port], request)
        body = response.read()
        if response.status == 307:
            return self._send(request, urlsplit(response.headers["Location"]).port)
        return response.status, _decoded(body)


def _without_lease_in_key(document):
    """Remove the lease id from the key of a join, because ids differ between clusters."""
    if not isinstance(document.get("lease"), int):
        return document
    suffix = b"%016x" % document["lease"]
    if "key_base64" in document:
        return {**document, "key_base64": b64encode(b64decode(document["key_base64"]).removesuffix(suffix)).decode()}
    if "key" in document:
        return {**document, "key": document["key"].removesuffix(suffix.decode())}
    return document


def _connection(port):
    return http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_SECONDS)


def _response(connection, request):
    body = request.body if request.body is None or isinstance(request.body, bytes) else json.dumps(request.body).encode()
    connection.request(request.method, request.path, body, {"Authorization": f"Bearer {ROOT_TOKEN}", **request.headers})
    return connection.getresponse()


def _decoded(body):
    try:
        return json.loads(body)
    except ValueError:
        return body
