"""The error codes and messages of the etcd API, and the translation of hraft's exceptions into them."""

from typing import Final

from twisted.internet.defer import CancelledError

from hraft import errors, limits
from hraft.http.problems import Problem


class EtcdError(Exception):
    """An error for an etcd client. `code` is a gRPC status code (https://grpc.github.io/grpc/core/md_doc_statuscodes.html)."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code


INVALID, NOT_FOUND, DENIED, EXHAUSTED, PRECONDITION, OUT_OF_RANGE, UNIMPLEMENTED, INTERNAL, UNAVAILABLE, UNAUTHENTICATED = (
    *(3, 5, 7, 8, 9, 11, 12, 13, 14, 16),
)
#: The gRPC status code that etcd uses for lock and election errors.
UNKNOWN: Final = 2
#: The HTTP status and reason phrase for each gRPC status code that hraft uses.
STATUS: Final = {
    UNKNOWN: (500, "Internal Server Error"),
    INVALID: (400, "Bad Request"),
    NOT_FOUND: (404, "Not Found"),
    DENIED: (403, "Forbidden"),
    EXHAUSTED: (429, "Too Many Requests"),
    PRECONDITION: (400, "Bad Request"),
    OUT_OF_RANGE: (400, "Bad Request"),
    UNIMPLEMENTED: (501, "Not Implemented"),
    INTERNAL: (500, "Internal Server Error"),
    UNAVAILABLE: (503, "Service Unavailable"),
    UNAUTHENTICATED: (401, "Unauthorized"),
}
#: The gRPC status code and etcd message for the key-value store's rejections that etcd also has, by hraft error code.
REFUSALS: Final = {
    "lease_not_found": (NOT_FOUND, "etcdserver: requested lease not found"),
    "key_not_found": (INVALID, "etcdserver: key not found"),
    "compacted": (OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"),
    "bad_revision": (OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"),
}
READS_TOO_MUCH: Final = (
    EXHAUSTED,
    f"etcdserver: it would compare and read more than {limits.TRANSACTION_KEYS_COUNT} keys or {limits.TRANSACTION_BYTES} bytes; "
    "read less, or in parts",
)
#: Reserved lease ids that no lease ever has, one for each (code, message) error that a read of a past revision can raise. In a
#: transaction, `hraft.etcd.transactions` replaces a branch that contains such a failed read by a put with the matching id. If
#: that branch runs, the store rejects the unknown lease, and `error_of` translates the id back into the error.
FAILING_LEASES: Final = {REFUSALS["compacted"]: 2**63 - 2, REFUSALS["bad_revision"]: 2**63 - 3, READS_TOO_MUCH: 2**63 - 4}
#: The gRPC status code for some errors that etcd does not have, by hraft error code. Most of them report a limit of the node. For
#: these errors, clients get hraft's own message, which names the limit, unless `error_of` finds an etcd message first.
_LIMITS: Final = {
    "too_many_watchers": EXHAUSTED,
    **dict.fromkeys(("too_many_logins", "logins_busy", "memory_full", "outcome_unknown", "too_slow"), UNAVAILABLE),
}
#: The gRPC status code and etcd message for generic HTTP errors, such as a missing permission, by HTTP status.
_PROBLEMS: Final = {
    401: (UNAUTHENTICATED, "etcdserver: invalid auth token"),
    403: (DENIED, "etcdserver: permission denied"),
    413: (INVALID, "etcdserver: request is too large"),
}


def error_of(error: BaseException) -> EtcdError | None:
    """Translate an exception into the error that etcd clients expect. Return None if the exception is unexpected.

    Errors that may be over in a moment get the code UNAVAILABLE, because clients retry only errors with that code. On most other
    errors, Patroni (a PostgreSQL failover manager that uses etcd) stops its PostgreSQL primary.

    Some conditions, such as a full disk or too many watchers, get EXHAUSTED, although they can pass, too.
    """
    if isinstance(error, EtcdError):
        return error
    if isinstance(error, errors.OutcomeUnknown | CancelledError):
        return EtcdError(UNAVAILABLE, "etcdserver: request timed out")
    if isinstance(error, errors.UserChanged) or (isinstance(error, errors.UpgradeNeeded) and error.temporary):
        return EtcdError(UNAVAILABLE, f"etcdserver: {error}")
    if isinstance(error, errors.Rejected):
        for refusal, lease in FAILING_LEASES.items():
            if str(error).startswith(f"lease {lease} "):
                return EtcdError(*refusal)
        return EtcdError(*REFUSALS.get(error.code, (EXHAUSTED, f"etcdserver: {error}")))
    if isinstance(error, errors.CommandRefused):
        return EtcdError(INTERNAL, f"etcdserver: {error}")
    if isinstance(error, errors.DiskFull | errors.QuotaExceeded | errors.StorageFull):
        return EtcdError(EXHAUSTED, "etcdserver: mvcc: database space exceeded")
    if isinstance(error, errors.BadCommand):
        return EtcdError(INVALID, f"etcdserver: {error}")
    if isinstance(error, errors.LoginMissing):
        return EtcdError(INVALID, "etcdserver: user name is empty")
    if isinstance(error, Problem) and error.members["code"] in _LIMITS:
        return EtcdError(_LIMITS[str(error.members["code"])], f"etcdserver: {error.detail}")
    if isinstance(error, errors.RequestFailed) and error.code in _LIMITS:
        return EtcdError(_LIMITS[error.code], f"etcdserver: {error}")
    if isinstance(error, Problem | errors.LoginNeeded) and error.status in _PROBLEMS:
        return EtcdError(*_PROBLEMS[error.status])
    if _has_no_leader(error):
        return EtcdError(UNAVAILABLE, "etcdserver: no leader")
    if isinstance(error, Problem):
        text = "server stopped" if error.members["code"] == "stopping" else error.detail
        return EtcdError(INVALID if error.status == 400 else UNAVAILABLE, f"etcdserver: {text}")
    if isinstance(error, errors.ChangeRefused) and not error.temporary:
        return EtcdError(PRECONDITION, f"etcdserver: {error}")
    if isinstance(error, errors.HraftError):
        return EtcdError(UNAVAILABLE, f"etcdserver: {error}")
    return None


def _has_no_leader(error: BaseException) -> bool:
    """Return whether an error means that this node currently has no leader.

    Such errors must get etcd's exact "no leader" message, because clients match that text and operators act on it.
    """
    if isinstance(error, Problem):
        return error.members["code"] == "no_leader" or error.detail.startswith("no leader")
    return isinstance(error, errors.NotLeader) and error.leader_id is None


def response_too_large(limit_bytes: int, is_write: bool = False) -> EtcdError:
    """Return the error for a response that can never fit into this node's buffers. Clients do not retry its code."""
    detail = f"the response is larger than this node's limit of {limit_bytes // 2**20} MiB"
    if is_write:
        detail = f"the request was executed and its writes were applied, but {detail}; omit prev_kv, or read fewer keys"
    else:
        detail += "; read fewer keys at once, with limit"
    return EtcdError(EXHAUSTED, f"etcdserver: {detail}")


def check_key(key: bytes) -> None:
    if not key:
        raise EtcdError(INVALID, "etcdserver: key is not provided")
    if len(key) > limits.KEY_BYTES:
        raise EtcdError(INVALID, f"etcdserver: a key can have at most {limits.KEY_BYTES} bytes, not {len(key)}")
