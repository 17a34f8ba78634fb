"""The etcd calls that hraft does not support, and what to use instead."""

from typing import Final

from hraft.etcd.errors import UNIMPLEMENTED, EtcdError

_ROLES: Final = "the roles are read, write and admin; limit users to keys with `hraft users`"
_REFLECTION: Final = "give the client the .proto files of etcd"
#: For each unsupported call: its gRPC name, its path in the JSON gateway (or None), and the advice for the error message.
MISSING_CALLS: Final = (
    ("KV/RangeStream", None, "use KV/Range, and read a large range in parts with a limit"),
    ("Cluster/MemberAdd", "cluster/member/add", "start the new node with --join"),
    ("Cluster/MemberUpdate", "cluster/member/update", "restart the member with its new --raddr-adv"),
    ("Maintenance/Snapshot", "maintenance/snapshot", "use `hraft backup`"),
    ("Maintenance/Downgrade", "maintenance/downgrade", "see `hraft status`"),
    ("Auth/AuthEnable", "auth/enable", "authentication is on with --auth; manage users with `hraft users`"),
    ("Auth/AuthDisable", "auth/disable", "restart all nodes without --auth"),
    ("Auth/RoleAdd", "auth/role/add", _ROLES),
    ("Auth/RoleDelete", "auth/role/delete", _ROLES),
    ("Auth/RoleGrantPermission", "auth/role/grant", _ROLES),
    ("Auth/RoleRevokePermission", "auth/role/revoke", _ROLES),
    ("grpc.health.v1.Health/List", None, "use Health/Check"),
    ("grpc.reflection.v1.ServerReflection/ServerReflectionInfo", None, _REFLECTION),
    ("grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", None, _REFLECTION),
)


def check_is_supported_call(call: str) -> None:
    """Raise EtcdError if `call` is the gRPC name or the JSON gateway path of an unsupported call."""
    for name, path, instead in MISSING_CALLS:
        if call in (name, path):
            raise EtcdError(UNIMPLEMENTED, f"hraft does not support {name}: {instead}")
