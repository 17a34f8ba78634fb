"""Forms of requests for each route of a node, with each of its parameters, headers and fields."""

from base64 import b64encode

from hraft.auth.users import hash_token, id_of_token
from tests.system.upgrades.forms import HOUR_SECONDS, OLD_PASSWORD, PASSWORD_HASH, Form, Request

_KEYED = {"Idempotency-Key": "<session>/1"}
_LINES = {"Accept": "application/x-ndjson"}
_AS_ADA = {"Authorization": "Bearer ada"}
_STALE = "level=stale&max_lag=3600000&min_revision=<r+2>"
_PASSWORD = "correct horse"


def _base64(text):
    return b64encode(text.encode()).decode()


_A, _B, _C, _L, _Z = map(_base64, "abcLz")


def _get(path, headers=None, **options):
    return (Request("GET", path, None, headers or {}, **options),)


def _send(method, path, body=None, headers=None):
    return (Request(method, path, body, headers or {}),)


def _twice(method, path, body=None):
    """A write in a session, and its repetition. On a follower, the client follows the redirect."""
    return 2 * _send(method, path, body, _KEYED)


def _about_node(path):
    return _get(path, describes_node=True)


def _txn(*operations):
    return _send("POST", "/v1/txn", {"then": operations})


def _etcd(path, body=None, **options):
    return (Request("POST", f"/v3/{path}", body or {}, **options),)


def _put(key, **fields):
    return {"put": {"key": key, "value": "1", **fields}}


_KEYS = {
    "read a key": _get("/v1/kv/a"),
    "read a stale value": _get(f"/v1/kv/a?raw&{_STALE}"),
    "read with the lease of the leader": _get("/v1/kv/a?level=lease"),
    "read an earlier revision": _get("/v1/kv/b?revision=<r+1>"),
    "read an unchanged key": _get("/v1/kv/a", {"If-None-Match": '"<r+2>"'}),
    "read the ttl": _get("/v1/ttl/a"),
    "list a prefix": _get(f"/v1/kv?prefix=a&keys_only&{_STALE}"),
    "list a page": _get("/v1/kv?start=a&end=z&after=a&limit=1"),
    "count at a revision": _get("/v1/kv?count_only&revision=<r+1>"),
    "browse": _get(f"/v1/browse?prefix=&after=a&limit=2&{_STALE}"),
    "search": _get("/v1/browse?contains=A"),
    "sizes": _get(f"/v1/sizes?prefix=&after=a&{_STALE}"),
    "watch a key": _get("/v1/watch?key=a&since=<r+0>&prev&level=stale", _LINES, lines_count=2),
    "watch a prefix": _get("/v1/watch?prefix=a", {**_LINES, "Last-Event-ID": "<r+0>"}, lines_count=3),
    "watch a range": _get("/v1/watch?start=b&end=z&since=<r+0>", _LINES, lines_count=2),
    "put with a ttl": _send("PUT", f"/v1/kv/a?ttl={HOUR_SECONDS}&prev", b"2", {"If-Match": '"<r+2>"'}),
    "put with the lease of a ttl": _twice("PUT", "/v1/kv/new?lease=<expiring>&redirect", b"2"),
    "put if missing": _send("PUT", "/v1/kv/a", b"2", {"If-None-Match": "*"}),
    "increment": _twice("POST", f"/v1/increment/b?by=-5&ttl={HOUR_SECONDS}&redirect"),
    "delete a key": _twice("DELETE", "/v1/kv/a?prev&redirect"),
    "delete a changed key": _send("DELETE", "/v1/kv/a", None, {"If-Match": '"<r+1>"'}),
    "delete a prefix": _twice("DELETE", "/v1/kv?prefix=a&redirect"),
    "delete a range": _send("DELETE", "/v1/kv?start=b&end=z"),
    "delete all": _send("DELETE", "/v1/kv?prefix=&all"),
    "transaction": _twice("POST", "/v1/txn?redirect", {"compare": [], "then": [_put("new")], "else": []}),
    "one ttl in a transaction": _txn(_put("x", ttl=HOUR_SECONDS), _put("y", ttl=HOUR_SECONDS)),
    "two ttls in a transaction": _txn(_put("x", ttl=HOUR_SECONDS), _put("y", ttl=2 * HOUR_SECONDS)),
    "rename with a ttl": _txn({"delete": {"key": "a"}}, _put("new", lease="<expiring>")),
    "rename with a granted lease": _txn({"delete": {"key": "c"}}, _put("new", lease="<granted>")),
    "batch": _send(
        "POST",
        "/v1/batch",
        {
            "requests": [
                {"method": "PUT", "path": "/v1/kv/new", "headers": _KEYED, "body": "2"},
                {"method": "PUT", "path": "/v1/kv/a", "headers": {"If-None-Match": "*"}, "body_base64": "Mg=="},
            ]
        },
    ),
    "raise the revision": _send("POST", "/v1/revision?at_least=<r+50>"),
    # How far back the history reaches depends on the earlier forms, so only the status is compared.
    "history of a key": _about_node("/v1/history?key=b&since=<r+0>"),
    "history of a prefix": _about_node("/v1/history?prefix=&before=<r+1>&after=a&limit=1"),
    "enable a history": _twice("PUT", "/v1/history?prefix=a") + _send("DELETE", "/v1/history?prefix=a"),
    "erase a missing history": _twice("DELETE", "/v1/history?prefix=a"),
    "hraftd: read": _get("/key/a"),
    "hraftd: set": _send("POST", "/key", {"a": "2"}),
    "hraftd: set with a ttl": _send("POST", f"/key?ttl={HOUR_SECONDS}", {"new": "2"}),
    "hraftd: delete": _send("DELETE", "/key/a"),
}

_LEASES = {
    "grant": _twice("POST", "/v1/leases?redirect", {"ttl": HOUR_SECONDS}),
    "revoke": _twice("DELETE", "/v1/leases/<granted>?redirect"),
    "revoke the lease of a ttl": _send("DELETE", "/v1/leases/<expiring>"),
    "renew": _send("POST", "/v1/leases/<granted>/keepalive"),
    "renew the lease of a ttl": _send("POST", "/v1/leases/<expiring>/keepalive"),
    "read a lease": _get("/v1/leases/<expiring>"),
    "list leases": _get(f"/v1/leases?after=<granted>&limit=1&{_STALE}"),
    "open a session": _twice("POST", "/v1/sessions?redirect"),
    "close a session": _twice("DELETE", "/v1/sessions/<session>?redirect"),
    "list locks": _get(f"/v1/locks?prefix=L&limit=1&{_STALE}"),
}

_JOIN = {"then": [{"join": {"prefix": "L/lock-", "value": "me", "ttl": HOUR_SECONDS}}]}
_WITHDRAWAL = _send("POST", "/v1/sessions/<session>/withdraw?redirect", {"serials": [1]})
#: The first request of each of these forms needs a feature level that the previous release does not support.
NEW_LEVEL_FORMS = {
    "join a queue": _twice("POST", "/v1/txn", _JOIN),
    "withdraw a join and retry it": _send("POST", "/v1/txn", _JOIN, _KEYED)
    + _WITHDRAWAL
    + _send("POST", "/v1/txn", _JOIN, _KEYED),
    "withdraw a join before it arrives": _WITHDRAWAL + _send("POST", "/v1/txn", _JOIN, _KEYED),
    "end a lease with a write": _txn(_put("new"), {"delete": {"key": "c", "ends_lease": "<granted>"}}),
    "end the lease of a ttl with a write": _txn({"delete": {"key": "b", "ends_lease": "<expiring>"}}),
    "read from the end with a write": _txn({"get": {"prefix": "a", "limit": 1, "from_end": True}}, _put("new")),
}

_WITH_PASSWORD = {"Authorization": "Basic " + _base64(f"ada:{OLD_PASSWORD}")}
_NEW_USER = {"user": "web", "role": "write", "keys": [{"prefix": "a", "access": "read"}], "token_hashes": [hash_token("web")]}
_USERS = {
    "own user": _get("/v1/user", _AS_ADA),
    "own password": _send("PUT", "/v1/user/password", {"password": _PASSWORD}, _WITH_PASSWORD),
    "list users": _get("/v1/users"),
    "add a user": _send("POST", "/v1/users", {**_NEW_USER, "password_hash": PASSWORD_HASH}),
    "add a user with a short password": _send("POST", "/v1/users", {**_NEW_USER, "password": "short"}),
    "change a user": _send("PATCH", "/v1/users/ada", {"role": "write", "keys": []}),
    "change to a short password": _send("PATCH", "/v1/users/ada", {"password": "short"}),
    "remove a user": _send("DELETE", "/v1/users/ada") + _get("/v1/user", _AS_ADA),
    "add a token": _send("POST", "/v1/users/ada/tokens"),
    "list tokens": _get("/v1/users/ada/tokens"),
    "revoke a token": _send("DELETE", f"/v1/users/ada/tokens/{id_of_token(hash_token('ada'))}") + _get("/v1/user", _AS_ADA),
    "revoke tokens": _send("DELETE", "/v1/users/ada/tokens") + _get("/v1/user", _AS_ADA),
}

# The leader decides each of these changes, but the members stay the same, so that all forms can use one cluster.
_MEMBERS = {
    "add a member": _send(
        "POST", "/v1/cluster/members", {"id": "<leader>", "raft_address": "<leader_address>", "learner": False}
    ),
    "join": _send("POST", "/join", {"id": "<leader>", "addr": "<leader_address>"}),
    "remove a member": _send("DELETE", "/v1/cluster/members/unknown"),
    "replace a member": _send("POST", "/v1/cluster/members/unknown/replace"),
    "promote a member": _send("POST", "/v1/cluster/members/<leader>/promote"),
    "id to join": _get("/v1/cluster/members/unknown/id"),
    "transfer": _send("POST", "/v1/cluster/transfer", {"to": "<leader>"}),
    "etcd: remove a member": _etcd("cluster/member/remove", {"ID": 1}),
    "etcd: promote a member": _etcd("cluster/member/promote", {"ID": "<leader_number>"}, describes_node=True),
    "etcd: transfer": _etcd("maintenance/transfer-leadership", {"targetID": "<leader_number>"}),
}

_NODE_PATHS = (
    *("/", "/status", "/v1/status", "/v1/cluster", "/v1/discovery", "/v1/openapi.json", "/v1/snapshot", "/v1/events", "/metrics"),
    *("/livez?verbose&exclude=ping", "/livez/ping?verbose", "/readyz?verbose&exclude=leader", "/readyz/leader?verbose"),
    *("/version", "/health"),
    "/v1/requests?seconds=0",  # Refused. Counting takes a second, and involves no other node.
)
_NODE = {
    **{f"node: {path}": _about_node(path) for path in _NODE_PATHS},
    "etcd: status": _etcd("maintenance/status", describes_node=True),
    "etcd: members": _etcd("cluster/member/list", describes_node=True),
    "etcd: alarms": _etcd("maintenance/alarm", {"action": "GET", "memberID": 0, "alarm": "NONE"}),
    "etcd: defragment": _etcd("maintenance/defragment"),
    "etcd: unknown call": _etcd("unknown"),
}

_SORTED = {"limit": 2, "sort_order": "DESCEND", "sort_target": "MOD", "serializable": True, "keys_only": True}
_BOUNDS = {"min_mod_revision": 1, "max_mod_revision": "<r+2>", "min_create_revision": 1, "max_create_revision": "<r+2>"}
_WATCH = {"key": _A, "range_end": _Z, "start_revision": "<r+2>", "prev_kv": True}
_CAMPAIGN = _etcd("election/campaign", {"name": _L, "lease": "<granted>", "value": _A})
_ELECTED = {"name": _L, "key": "<lock_key>", "rev": "<r+4>", "lease": "<granted>"}


def _etcd_rename(key, lease):
    operations = [{"request_delete_range": {"key": key}}, {"request_put": {"key": _Z, "value": _A, "lease": lease}}]
    return _etcd("kv/txn", {"compare": [], "success": operations, "failure": []})


_ETCD = {
    "etcd: range": _etcd("kv/range", {"key": _A, "range_end": _Z, **_SORTED, **_BOUNDS}),
    "etcd: count at a revision": _etcd("kv/range", {"key": _A, "range_end": _Z, "count_only": True, "revision": "<r+2>"}),
    "etcd: put": _etcd("kv/put", {"key": _B, "value": _A, "lease": "<expiring>", "prev_kv": True}),
    "etcd: put that keeps all": _etcd("kv/put", {"key": _A, "ignore_value": True, "ignore_lease": True}),
    "etcd: delete": _etcd("kv/deleterange", {"key": _A, "range_end": _C, "prev_kv": True}),
    "etcd: transaction that reads": _etcd("kv/txn", {"success": [{"request_range": {"key": _A}}]}),
    "etcd: rename with a ttl": _etcd_rename(_A, "<expiring>"),
    "etcd: rename with a granted lease": _etcd_rename(_C, "<granted>"),
    "etcd: compact": _etcd("kv/compaction", {"revision": "<r+3>", "physical": True}) + _get("/v1/kv/b?revision=<r+1>"),
    "etcd: watch": _etcd("watch", {"create_request": _WATCH}, lines_count=1),
    "etcd: watch without a range": _etcd("watch", {"cancel_request": {}, "progress_request": {}}),
    "etcd: hash": _etcd("maintenance/hash", {"revision": "<r+2>"}, describes_node=True),
    "etcd: grant": _etcd("lease/grant", {"TTL": HOUR_SECONDS, "ID": 0}),
    "etcd: renew": _etcd("lease/keepalive", {"ID": "<expiring>", "keys": False}),
    "etcd: revoke": _etcd("lease/revoke", {"ID": "<granted>", "keys": False}),
    "etcd: read a lease": _etcd("lease/timetolive", {"ID": "<expiring>", "keys": True}),
    "etcd: list leases": _etcd("lease/leases"),
    "etcd: lock": _etcd("lock/lock", {"name": _L, "lease": "<granted>"}) + _etcd("lock/unlock", {"key": "<lock_key>"}),
    "etcd: election": (
        *_CAMPAIGN,
        *_etcd("election/proclaim", {"leader": _ELECTED, "value": _B}),
        *_etcd("election/leader", {"name": _L}),
        *_etcd("election/observe", {"name": _L}, lines_count=1),
        *_etcd("election/resign", {"leader": _ELECTED}),
    ),
    "etcd: auth status": _etcd("auth/status"),
    "etcd: authenticate": _etcd("auth/authenticate", {"name": "ada", "password": _PASSWORD}),
    "etcd: list users": _etcd("auth/user/list"),
    "etcd: read a user": _etcd("auth/user/get", {"name": "ada", "password": ""}),
    "etcd: add a user": _etcd("auth/user/add", {"name": "web", "password": ""}),
    "etcd: remove a user": _etcd("auth/user/delete", {"name": "ada", "password": ""}),
    "etcd: change a password": _etcd("auth/user/changepw", {"name": "ada", "password": ""}),
    "etcd: grant a role": _etcd("auth/user/grant", {"user": "ada", "role": "write"}),
    "etcd: revoke a role": _etcd("auth/user/revoke", {"name": "ada", "role": "read"}),
    "etcd: list roles": _etcd("auth/role/list"),
    "etcd: read a role": _etcd("auth/role/get", {"role": "write"}),
}

ROUTE_FORMS: dict[str, Form] = {**_KEYS, **_LEASES, **NEW_LEVEL_FORMS, **_USERS, **_MEMBERS, **_NODE, **_ETCD}
