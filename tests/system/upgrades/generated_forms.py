"""Forms of requests for the commands that `RandomCommands` draws.

Of many commands, those are kept that show something new: a command, an operation or a field at some place, or a kind of
refusal.
"""

import json
import re
from base64 import b64encode
from functools import cache
from random import Random
from typing import NamedTuple
from urllib.parse import quote

from msgspec.structs import asdict

from hraft.feature_level import PEER_LEVEL, SUPPORTED_LEVEL
from hraft.http.problems import Problem
from hraft.kv import commands
from hraft.kv.commands import GrantLease, Once, OpenSession, Put, RaiseRevision, SetUser, Transaction, encode_command
from hraft.kv.results import NotDone
from hraft.kv.store import KeyValueStore
from hraft.kv.users import User
from hraft.web.store.transactions import transaction_of
from tests.support.declared_commands import declared, found_in
from tests.system.upgrades.forms import EXPIRING_SECONDS, GRANTED_SECONDS, HOUR_SECONDS, PLAIN_KEYS, Form, Request
from tests.worlds.nodes.random_commands import UNKNOWN_ID, RandomCommands

#: No request causes these commands: the leader writes them by its clock.
OF_THE_LEADER = (commands.AdvanceTime, commands.ExpireLeases)
#: The prepared state has no journals, and `Sender` does not erase them. `ROUTE_FORMS` has the requests for these commands.
OF_JOURNALS = (commands.EnableHistory, commands.EraseHistory)
#: `hraft restore` sends these commands only after the upgrade, which `test_a_cluster_with_an_older_member_is_refused` checks.
OF_RESTORES = (commands.BeginRestore, commands.UploadBackup, commands.FinishRestore)
#: The routes of these commands support no Idempotency-Key.
WITHOUT_SESSION = (commands.Compact, commands.RemoveUser, commands.RenewLease, RaiseRevision, SetUser, commands.Withdraw)

_DRAWN_COUNT = 3_000
#: The revision before the prepared keys, and the ids in the store that the generator sees.
_BASE_REVISION = 100
_GRANTED, _EXPIRING, _SESSION = 1001, 1003, 1004
_PLACEHOLDERS = {_GRANTED: "<granted>", _EXPIRING: "<expiring>", _SESSION: "<session>"}
_PREPARATION = {
    1000: RaiseRevision(_BASE_REVISION),
    _GRANTED: GrantLease(GRANTED_SECONDS),
    1002: Transaction(then=tuple(Put(key.encode(), value.encode(), _GRANTED * leased) for key, value, leased in PLAIN_KEYS)),
    _EXPIRING: Transaction(then=(Put(b"a", b"1", ttl_seconds=EXPIRING_SECONDS),)),
    _SESSION: OpenSession(),
    1005: SetUser(User("ada", "read")),
}


class Generated(NamedTuple):
    command: commands.Command
    traits: frozenset[str]
    #: The store rejects the command.
    is_rejected: bool = False


@cache
def generated() -> tuple[Generated, ...]:
    """Return few commands that together have all traits of those that were drawn.

    A mixed cluster refuses the commands above `PEER_LEVEL`. So these are only kept for traits that no other command has.
    """
    kept, covered = [], set()
    for level in (PEER_LEVEL, SUPPORTED_LEVEL):
        drawn = _drawn(level)
        while drawn := [each for each in drawn if each.traits - covered]:
            kept.append(max(drawn, key=lambda each: len(each.traits - covered)))
            covered |= kept[-1].traits
    return tuple(kept)


def _drawn(level):
    generator, store = RandomCommands(Random(1), level=level, sets_time=False), KeyValueStore()
    for index, command in _PREPARATION.items():
        generator.applied(index, command, store.apply(index, encode_command(command)))
    lines = list(store.snapshot())
    return [_examined(command, lines) for command in (generator.command() for _ in range(_DRAWN_COUNT)) if _has_request(command)]


def _has_request(command):
    """Programs can submit more than the HTTP API accepts, such as a put with both a lease and a time to live."""
    simple = command.command if isinstance(command, Once) else command
    # The store ignores an unknown id in these two places, but the API refuses an id that lies in the future.
    if isinstance(simple, commands.Withdraw) and simple.client == UNKNOWN_ID:
        return False
    if isinstance(simple, Transaction):
        if any(getattr(each, "ends_lease", 0) == UNKNOWN_ID for each in commands.operations_of(simple)):
            return False
        try:
            transaction_of(re.sub(r'"<[^>]*>"', "1", json.dumps(_transaction(**asdict(simple)))).encode())
        except Problem:
            return False
    return not isinstance(simple, OF_THE_LEADER + OF_JOURNALS) and (simple is command or not isinstance(simple, WITHOUT_SESSION))


def _examined(command, lines):
    result = KeyValueStore().restored(lines).apply(2000, encode_command(command))
    if isinstance(result, NotDone):
        return Generated(command, frozenset({f"refused with {result.code}"}), is_rejected=True)
    return Generated(command, frozenset(found_in(command, "the log")) & _declared())


@cache
def _declared():
    return set(declared(commands.Command, "the log", set()))


# --- commands as requests ---------------------------------------------------------------------------
#
# Each function gets all fields of its command by name. So a new command fails with KeyError, and a new field with TypeError.
# `owner` is the user who sends the request, and the node sets `only_live`, `line` and `index`.


def form_of(command) -> Form:
    """Return the requests that cause a command, and show its effect."""
    return _FORMS[type(command)](**asdict(command))


def _base64(data):
    return b64encode(data).decode()


def _id(number):
    return _PLACEHOLDERS.get(number, number)


def _revision(number, shift=0):
    """The lowest numbers mean the same in each store."""
    return number if number < 3 else f"<r+{max(0, number - _BASE_REVISION) + shift}>"


def _range(start, end):
    return {"key_base64": _base64(start)} if end is None else {"start_base64": _base64(start), "end_base64": _base64(end)}


def _given(**fields):
    """Omit the defaults, as a client does."""
    return {name: value for name, value in fields.items() if value}


def _compare(key, target, relation, operand, end):
    if target == "value":
        compared = {"value_base64": _base64(operand)}
    else:
        compared = {target: {"lease": _id, "version": int}.get(target, _revision)(operand)}
    until = {} if end is None else {"end_base64": _base64(end)}
    return {"key_base64": _base64(key), "target": target, "op": relation, **compared, **until}


def _put(key, value, lease, wants_previous, ignore_value, ignore_lease, only_live, ttl_seconds, owner):
    content = {"ignore_value": True} if ignore_value else {"value_base64": _base64(value)}
    options = _given(lease=_id(lease), prev=wants_previous, ignore_lease=ignore_lease, ttl=ttl_seconds * HOUR_SECONDS)
    return {"put": {"key_base64": _base64(key), **content, **options}}


def _increment(key, amount, ttl_seconds, owner):
    return {"increment": {"key_base64": _base64(key), "by": amount, **_given(ttl=ttl_seconds * HOUR_SECONDS)}}


def _join(prefix, value, ttl_seconds, owner):
    return {"join": {"prefix_base64": _base64(prefix), "value_base64": _base64(value), "ttl": ttl_seconds * HOUR_SECONDS}}


def _delete(start, end, wants_previous, ends_lease):
    return {"delete": {**_range(start, end), **_given(prev=wants_previous, ends_lease=_id(ends_lease))}}


def _get(start, end, limit, keys_only, from_end):
    return {"get": {**_range(start, end), **_given(limit=limit, keys_only=keys_only, from_end=from_end)}}


def _transaction(compare, then, otherwise):
    branches = ([_OPERATIONS[type(each)](**asdict(each)) for each in branch] for branch in (then, otherwise))
    return {"compare": [_compare(**asdict(each)) for each in compare], **dict(zip(("then", "else"), branches, strict=True))}


_OPERATIONS = {
    Put: _put,
    commands.Increment: _increment,
    commands.Join: _join,
    commands.DeleteRange: _delete,
    commands.GetRange: _get,
    Transaction: lambda **fields: {"txn": _transaction(**fields)},
}


def _once(client, serial, command, line):
    """The repetition must return the first result, and change nothing."""
    first, *others = form_of(command)
    keyed = Request(first.method, first.path, first.body, {"Idempotency-Key": f"{_id(client)}/{serial}"})
    return (keyed, keyed, *others)


def _user(name, role, password, tokens, rules, index):
    keys = None if rules is None else [_rule(**asdict(rule)) for rule in rules]
    return {"user": name, "role": role, "password_hash": password, "token_hashes": tokens, "keys": keys}


def _rule(prefix, access):
    return {"prefix_base64": _base64(prefix), "access": access}


def _set_user(user, replaces):
    body = _user(**asdict(user))
    if replaces:
        return (Request("PATCH", f"/v1/users/{user.name}", {"role": body["role"], "keys": body["keys"]}),)
    return (Request("POST", "/v1/users", body),)


def _text(data):
    """The API of hraftd has only text."""
    return data.decode("latin-1")


_HISTORY = Request("GET", "/v1/kv/b?revision=<r+1>")
_FORMS = {
    commands.Set: lambda key, value: (Request("PUT", f"/v1/kv/{quote(key)}", value),),
    commands.Delete: lambda key: (Request("DELETE", f"/key/{quote(_text(key))}"),),
    commands.SetMany: lambda pairs: (Request("POST", "/key", {_text(key): _text(value) for key, value in pairs}),),
    Transaction: lambda **fields: (Request("POST", "/v1/txn", _transaction(**fields)),),
    GrantLease: lambda ttl_seconds, owner: (Request("POST", "/v1/leases", {"ttl": ttl_seconds * HOUR_SECONDS}),),
    commands.RevokeLease: lambda lease: (Request("DELETE", f"/v1/leases/{_id(lease)}"),),
    commands.RenewLease: lambda lease: (Request("POST", f"/v1/leases/{_id(lease)}/keepalive"),),
    commands.Compact: lambda revision: (
        Request("POST", "/v3/kv/compaction", {"revision": _revision(revision, shift=1)}),
        _HISTORY,
    ),
    RaiseRevision: lambda revision: (Request("POST", f"/v1/revision?at_least={_revision(revision)}"), _HISTORY),
    OpenSession: lambda owner: (Request("POST", "/v1/sessions"),),
    commands.CloseSession: lambda client: (
        Request("DELETE", f"/v1/sessions/{_id(client)}"),
        Request("PUT", "/v1/kv/b", b"", {"Idempotency-Key": f"{_id(client)}/1000000"}),
    ),
    commands.Withdraw: lambda client, serials, owner: (
        Request("POST", f"/v1/sessions/{_id(client)}/withdraw", {"serials": serials}),
        Request("PUT", "/v1/kv/b", b"", {"Idempotency-Key": f"{_id(client)}/{serials[0]}"}),
    ),
    SetUser: _set_user,
    commands.RemoveUser: lambda user: (Request("DELETE", f"/v1/users/{user}"),),
    Once: _once,
}
