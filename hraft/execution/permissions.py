"""The permissions that endpoints require, and the functions that check them.

Each `Endpoint` declares the role that it requires. If authentication is on, an endpoint that declares none refuses all users.

    @Endpoint(READER, ...)    users who may read
    @Endpoint(ADMIN, ...)     administrators

In addition, the plan of a request (`hraft.execution.plans`) lists the keys, leases and sessions that the request uses. The user's
access to them is checked before the plan is executed.
"""

from collections.abc import Iterator
from enum import Enum
from typing import Final, TypeAlias

import msgspec

from hraft.errors import LeaseNotFound
from hraft.http.problems import NOT_DONE, UNKNOWN, Problem
from hraft.kv.commands import (
    TO_THE_LAST,
    CloseSession,
    Command,
    Compact,
    Delete,
    DeleteRange,
    EnableHistory,
    EraseHistory,
    GetRange,
    GrantLease,
    Increment,
    Join,
    Once,
    OpenSession,
    Operation,
    Put,
    RaiseRevision,
    RemoveUser,
    RestoreStep,
    RevokeLease,
    Set,
    SetMany,
    SetUser,
    Transaction,
    Withdraw,
    prefix_end,
)
from hraft.kv.users import Access, User


class Permission(Enum):
    """The role that an endpoint requires."""

    #: Needs no credentials, and accepts requests from any web page. Meant for orchestrators such as Kubernetes. The response must
    #: not contain confidential data.
    OPEN = "no authentication"
    #: Needs no credentials, but refuses requests from foreign web pages; see `hraft.web.guard.Hosts`.
    BEFORE_LOGIN = "no authentication, from own pages only"
    READER = "any user"
    WRITER = "a user whose role is write or admin"
    ADMIN = "a user whose role is admin"
    #: No permission was declared: all users are refused.
    UNDECLARED = "always denied: the route declares no permission"


OPEN: Final = Permission.OPEN
BEFORE_LOGIN: Final = Permission.BEFORE_LOGIN
READER: Final = Permission.READER
WRITER: Final = Permission.WRITER
ADMIN: Final = Permission.ADMIN
UNDECLARED: Final = Permission.UNDECLARED


class Keys(msgspec.Struct, frozen=True, gc=False):
    """The keys that a request reads or writes: the range [start, end), or only the key `start` if `end` is None.

    `hraft.kv.ranges` describes the special values of `end`.
    """

    start: bytes
    end: bytes | None = None
    access: Access = "read"


class LeaseAccess(msgspec.Struct, frozen=True, gc=False):
    """A lease that a request reads, renews, revokes or attaches to a key.

    The user must own the lease, or have access to all keys.

    `shows_keys` means that the response lists the keys attached to the lease. The user must then be allowed to read each of these
    keys. Owning the lease is not enough, because another user with access to all keys may have attached some of them.
    """

    lease: int
    shows_keys: bool = False


class SessionAccess(msgspec.Struct, frozen=True, gc=False):
    """A client session that a request uses. The user must own the session, unless it has no owner; see `check_client`."""

    client: int


Touch: TypeAlias = Keys | LeaseAccess | SessionAccess
#: Requires read access to all keys. Used for responses that reveal all keys, or data that belongs to other users.
ALL_KEYS: Final = (Keys(b"", TO_THE_LAST),)


def touches_of(command: Command) -> Iterator[Touch]:
    """Yield the keys, leases and sessions that a command uses. Yields nothing for a command that only requires a role."""
    if isinstance(command, Transaction):
        # The first missing permission is reported. Writes come first, because write access includes read access.
        yield from sorted(_touches_of(command), key=_is_read)
    elif isinstance(command, (Set, Delete)):
        yield Keys(command.key, None, "write")
    elif isinstance(command, SetMany):
        for key, _ in command.pairs:
            yield Keys(key, None, "write")
    elif isinstance(command, EnableHistory | EraseHistory | RestoreStep):
        return
    elif isinstance(command, RevokeLease):
        yield LeaseAccess(command.lease)
    elif isinstance(command, (CloseSession, Withdraw)):
        yield SessionAccess(command.client)
    elif isinstance(command, Once):
        yield from touches_of(command.command)
        yield SessionAccess(command.client)
    elif not isinstance(command, (GrantLease, OpenSession, Compact, RaiseRevision, SetUser, RemoveUser)):
        raise NotImplementedError(f"what does {type(command).__name__} use?")


def _is_read(touch: Touch) -> bool:
    return isinstance(touch, Keys) and touch.access == "read"


def _touches_of(operation: Operation) -> Iterator[Touch]:
    """Yield the keys and leases that an operation uses.

    For a transaction, these are the keys in its comparisons and everything in both of its branches. Both branches are included
    because otherwise a permission error would reveal which branch was taken, and so the result of the comparisons.
    """
    if isinstance(operation, Put):
        yield Keys(operation.key, None, "write")
        if operation.lease:
            yield LeaseAccess(operation.lease)
    elif isinstance(operation, Increment):
        yield Keys(operation.key, None, "write")
    elif isinstance(operation, Join):
        yield Keys(operation.prefix, prefix_end(operation.prefix), "write")
    elif isinstance(operation, DeleteRange):
        yield Keys(operation.start, operation.end, "write")
        if operation.ends_lease:
            yield LeaseAccess(operation.ends_lease)
    elif isinstance(operation, GetRange):
        yield Keys(operation.start, operation.end)
    else:
        for each in (*operation.then, *operation.otherwise):
            yield from _touches_of(each)
        for compare in operation.compare:
            yield Keys(compare.key, compare.end)


def check_role(permission: Permission, user: User) -> None:
    """Raise Problem (403) unless the user has the required role."""
    if permission is UNDECLARED:
        raise forbidden(f"permission denied for user {user.name!r}: this route declares no permission")
    if permission is ADMIN and not user.is_at_least("admin"):
        raise forbidden(f"permission denied: user {user.name!r} has the role {user.role}, but admin is required")
    if permission is WRITER and not user.is_at_least("write"):
        raise forbidden(f"permission denied: user {user.name!r} has the role {user.role}, but write is required")


def check_keys(keys: Keys, user: User) -> None:
    """Raise Problem (403) unless the user has access to all these keys. The error does not reveal which keys exist."""
    if not user.may(keys.access, keys.start, keys.end):
        raise forbidden(f"permission denied: user {user.name!r} cannot {keys.access} {_shown(keys)}")


def check_lease(lease: int, owner: str, user: User) -> None:
    """Raise Problem (403) unless the user may use this lease."""
    if user.rules is not None and owner != user.name:
        raise forbidden(
            f"permission denied: lease {lease} belongs to another user, and {user.name!r} does not have access to all keys"
        )


def check_client(client: int, owner: str, user: User) -> None:
    """Raise Problem (403 or 409) unless the user owns this client session.

    A session that was opened before authentication was enabled has no owner. Any user with access to all keys may use it. For a
    limited user, that session counts as expired, so that a running client opens a new session.
    """
    if not owner and user.rules is not None:
        detail = f"client {client} was created without a login; create a session with POST /v1/sessions"
        # An earlier attempt of this write may have been executed before authentication was enabled.
        raise Problem(409, "session_expired", detail, outcome=UNKNOWN)
    if owner and owner != user.name:
        raise forbidden(f"permission denied: client {client} belongs to another user; create a session with POST /v1/sessions")


def check_not_future_id(touch: Touch, last_id: int) -> None:
    """Raise LeaseNotFound or Problem (409) if the id of a lease or session is above that of the last applied log entry.

    The id of a lease or session is derived from the index of the log entry that creates it, so a client can guess a future id. By
    the time the request is executed, that id could belong to another user. An unknown id up to `last_id` needs no protection,
    because no new lease or session can get that id.
    """
    if isinstance(touch, LeaseAccess) and touch.lease > last_id:
        raise LeaseNotFound(f"lease {touch.lease} does not exist yet")
    if isinstance(touch, SessionAccess) and touch.client > last_id:
        detail = f"client {touch.client} does not exist yet; create a session with POST /v1/sessions"
        raise Problem(409, "session_expired", detail, outcome=NOT_DONE)


def forbidden(detail: str) -> Problem:
    """Return the error for an authenticated user without permission."""
    return Problem(403, "forbidden", detail, outcome=NOT_DONE)


def _shown(keys: Keys) -> str:
    is_range_of_one_key = bool(keys.start) and keys.end == keys.start + b"\0"
    if keys.end is None or is_range_of_one_key:
        return f"the key {_text(keys.start)}"
    if keys.end == TO_THE_LAST:
        return f"all keys from {_text(keys.start)}" if keys.start else "all keys"
    if keys.end == prefix_end(keys.start):
        return f"all keys that begin with {_text(keys.start)}"
    return f"all keys from {_text(keys.start)} to before {_text(keys.end)}"


def _text(key: bytes) -> str:
    return repr(key[:40].decode("utf-8", "backslashreplace"))
