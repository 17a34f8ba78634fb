"""The etcd calls for users and roles, mapped onto the cluster's users (those that `hraft users` manages).

An hraft user has one of three fixed roles, and can be limited to certain keys. This model is mapped to etcd's as follows:

- The three roles are the only ones that can be granted. etcd's role `root` is hraft's `admin`.
- What etcd calls a user without a role is an hraft user who has access to no keys.
- In etcd, key permissions belong to a role, not to a user. A user who is limited to certain keys is therefore shown with a
  personal role, such as `write:bob`.

Only `hraft users change` can raise or lower a personal role. Granting a role never takes a permission away or lifts the limit on
keys. Revoking a role removes all of the user's access, and deletes that limit along with it.
"""

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from hraft import limits
from hraft.auth.logins import Logins
from hraft.etcd.errors import EXHAUSTED, INVALID, PRECONDITION, EtcdError
from hraft.etcd.messages import (
    GrantRoleRequest,
    HeaderResponse,
    KeyPermission,
    PermissionType,
    RevokeRoleRequest,
    RoleRequest,
    RoleResponse,
    RolesResponse,
    UserListResponse,
    UserRequest,
)
from hraft.etcd.service import EtcdCall, EtcdService
from hraft.etcd.writes import applied_write
from hraft.execution.permissions import ADMIN
from hraft.execution.plans import Call, Plan, Read
from hraft.http.messages import Request
from hraft.kv.commands import RemoveUser, SetUser
from hraft.kv.ranges import prefix_end
from hraft.kv.store import KeyValueStore
from hraft.kv.users import ROLES, Role, Rule, User, check_user
from hraft.node import NodeService
from hraft.web.admin.users import PASSWORD_CHARACTERS_COUNT


def _enabled(service: EtcdService) -> Logins:
    if service.logins is None:
        raise EtcdError(PRECONDITION, "etcdserver: authentication is off; start all nodes with --auth file:PATH")
    return service.logins


def _users(service: EtcdService, store: KeyValueStore) -> dict[str, User]:
    """Return the users who can log in at this node."""
    return {} if service.logins is None else {**store.users, **service.logins.file_users}


def _role(name: str) -> Role:
    name = "admin" if name == "root" else name
    for role in ROLES:
        if role == name:
            return role
    raise EtcdError(PRECONDITION, "etcdserver: role name not found")


def _shown_role(user: User) -> str | None:
    """Return the name of a user's role in etcd, or None for a user without any access."""
    if user.rules is None:
        return user.role
    return None if (user.role, user.rules) == ("read", ()) else f"{user.role}:{user.name}"


def _cluster_user(service: EtcdService, store: KeyValueStore, name: str) -> User:
    """Return the user `name` from the cluster's store, in order to change or remove it. Raise EtcdError if there is none.

    Also raise EtcdError if this node's users file defines the name. The user from the file would keep its access, even if the
    cluster has a user with the same name and that user is changed.
    """
    if name in _enabled(service).file_users:
        raise EtcdError(PRECONDITION, "etcdserver: this user is in a file; use `hraft users` there")
    if name not in store.users:
        raise EtcdError(PRECONDITION, "etcdserver: user name not found")
    return store.users[name]


def _set(service: EtcdService, user: User, former_index: int | None = None) -> Plan[HeaderResponse]:
    try:
        check_user(user)
    except ValueError as error:
        raise EtcdError(INVALID, f"etcdserver: {error}") from error
    command = SetUser(user) if former_index is None else SetUser(replace(user, index=0), former_index)
    return applied_write(command, lambda _: HeaderResponse(service.header()))


def _changed(service: EtcdService, name: str, change: Callable[[User], User]) -> Plan[HeaderResponse]:
    """Return a plan that replaces the cluster user `name` with `change(user)`."""
    _enabled(service)

    def answer(store: KeyValueStore) -> Plan[HeaderResponse]:
        user = _cluster_user(service, store, name)
        changed = change(user)
        return HeaderResponse(service.header()) if changed == user else _set(service, changed, user.index)

    return Read((), answer)


def _with_hash(service: EtcdService, password: str, then: Callable[[str | None], Plan[HeaderResponse]]) -> Plan[HeaderResponse]:
    """Return a plan that hashes `password` in a thread, and then continues with `then(hash)`.

    If the password is empty, `then` gets None. Such a user can log in only with tokens.
    """
    logins = _enabled(service)
    if not password:
        return then(None)
    if len(password) < PASSWORD_CHARACTERS_COUNT:
        raise EtcdError(INVALID, f"etcdserver: the password must have at least {PASSWORD_CHARACTERS_COUNT} characters")

    async def hashed(node: NodeService) -> Plan[HeaderResponse]:
        return then(await logins.hash_password(password.encode()))

    return Call(hashed)


# --- users ------------------------------------------------------------------------------------------


def list_users(service: EtcdService, message: None, request: Request) -> Plan[UserListResponse]:
    """Return the names of all users."""
    return Read((), lambda store: UserListResponse(service.header(), sorted(_users(service, store))))


def get_user(service: EtcdService, message: UserRequest, request: Request) -> Plan[RolesResponse]:
    """Return the role of a user."""

    def answer(store: KeyValueStore) -> RolesResponse:
        user = _users(service, store).get(message.name)
        if user is None:
            raise EtcdError(PRECONDITION, "etcdserver: user name not found")
        role = _shown_role(user)
        return RolesResponse(service.header(), [] if role is None else [role])

    return Read((), answer)


def add_user(service: EtcdService, message: UserRequest, request: Request) -> Plan[HeaderResponse]:
    """Add a user, who has no access yet."""

    def add(password: str | None) -> Plan[HeaderResponse]:
        def answer(store: KeyValueStore) -> Plan[HeaderResponse]:
            if message.name in _users(service, store):
                raise EtcdError(PRECONDITION, "etcdserver: user name already exists")
            if len(store.users) >= limits.USERS_COUNT:
                raise EtcdError(EXHAUSTED, f"etcdserver: the limit of {limits.USERS_COUNT} users is reached")
            return _set(service, User(message.name, "read", password, rules=()))

        return Read((), answer)

    return _with_hash(service, message.password, add)


def change_password(service: EtcdService, message: UserRequest, request: Request) -> Plan[HeaderResponse]:
    """Change the password of a user."""

    def change(password: str | None) -> Plan[HeaderResponse]:
        return _changed(service, message.name, lambda user: replace(user, password=password))

    return _with_hash(service, message.password, change)


def delete_user(service: EtcdService, message: UserRequest, request: Request) -> Plan[HeaderResponse]:
    """Remove a user."""
    _enabled(service)

    def answer(store: KeyValueStore) -> Plan[HeaderResponse]:
        return applied_write(
            RemoveUser(_cluster_user(service, store, message.name).name), lambda _: HeaderResponse(service.header())
        )

    return Read((), answer)


def grant_role(service: EtcdService, message: GrantRoleRequest, request: Request) -> Plan[HeaderResponse]:
    """Grant a role to a user. This never removes a permission, and never lifts a restriction to certain keys.

    A user who has no role in etcd's terms, such as a new user, gets the role for all keys. A user with a lower role is upgraded;
    if that user is restricted to certain keys, the call fails instead. A user with the same or a higher role is not changed.
    """
    role = _role(message.role.removesuffix(f":{message.user}"))

    def change(user: User) -> User:
        if _shown_role(user) is None:
            if message.role.endswith(f":{message.user}"):
                advice = "granting the plain role would open all keys, so set the user's prefixes with `hraft users change`"
                raise EtcdError(PRECONDITION, f"etcdserver: role name not found; {advice}")
            return replace(user, role=_role(message.role), rules=None)
        if user.is_at_least(role):
            return user
        if user.rules is not None:
            raise EtcdError(PRECONDITION, "etcdserver: this user is limited to some keys; use `hraft users change`")
        return replace(user, role=_role(message.role))

    return _changed(service, message.user, change)


def revoke_role(service: EtcdService, message: RevokeRoleRequest, request: Request) -> Plan[HeaderResponse]:
    """Take away the role of a user."""
    role = _role(message.role.removesuffix(f":{message.name}"))

    def change(user: User) -> User:
        if user.role != role or _shown_role(user) is None:
            raise EtcdError(PRECONDITION, "etcdserver: role is not granted to the user")
        return replace(user, role="read", rules=())

    return _changed(service, message.name, change)


# --- roles ------------------------------------------------------------------------------------------


def list_roles(service: EtcdService, message: None, request: Request) -> Plan[RolesResponse]:
    """Return the roles."""
    return RolesResponse(service.header(), [] if service.logins is None else list(ROLES))


def get_role(service: EtcdService, message: RoleRequest, request: Request) -> Plan[RoleResponse]:
    """Return the key permissions of a role.

    A built-in role covers all keys. A personal role, such as `write:bob`, covers the keys to which that user is limited.
    """
    role, colon, name = message.role.partition(":")
    if not colon:
        return RoleResponse(service.header(), [_permission(Rule(b"", "read" if _role(role) == "read" else "write"))])

    def answer(store: KeyValueStore) -> RoleResponse:
        user = _users(service, store).get(name)
        if user is None or _shown_role(user) != message.role:
            raise EtcdError(PRECONDITION, "etcdserver: role name not found")
        return RoleResponse(service.header(), [*map(_permission, user.rules or ())])

    return Read((), answer)


def _permission(rule: Rule) -> KeyPermission:
    kind = PermissionType.READ if rule.access == "read" else PermissionType.READWRITE
    return KeyPermission(kind, rule.prefix or b"\0", prefix_end(rule.prefix) or b"\0")


USER_CALLS: Final = (
    EtcdCall("Auth/UserList", ("auth/user/list",), ADMIN, None, list_users),
    EtcdCall("Auth/UserGet", ("auth/user/get",), ADMIN, UserRequest, get_user),
    EtcdCall("Auth/UserAdd", ("auth/user/add",), ADMIN, UserRequest, add_user),
    EtcdCall("Auth/UserDelete", ("auth/user/delete",), ADMIN, UserRequest, delete_user),
    EtcdCall("Auth/UserChangePassword", ("auth/user/changepw",), ADMIN, UserRequest, change_password),
    EtcdCall("Auth/UserGrantRole", ("auth/user/grant",), ADMIN, GrantRoleRequest, grant_role),
    EtcdCall("Auth/UserRevokeRole", ("auth/user/revoke",), ADMIN, RevokeRoleRequest, revoke_role),
    EtcdCall("Auth/RoleList", ("auth/role/list",), ADMIN, None, list_roles),
    EtcdCall("Auth/RoleGet", ("auth/role/get",), ADMIN, RoleRequest, get_role),
)
