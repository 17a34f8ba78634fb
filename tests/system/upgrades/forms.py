"""A form of request is what a client sends to a store in the prepared state, which this module describes.

The store has the keys `a` with a time to live, `a/b` and `b` without a lease, `c` with a granted lease, and the user `ada`.

Ids and revisions differ between clusters, so a request has placeholders for them:

    <granted>, <expiring>    the leases of `c` and `a`
    <session>                a new session
    <r+N>                    a revision: the keys were put at <r+1>, and `a` at <r+2>
    <leader>, <leader_number>, <leader_address>    the leader's id, its id in etcd's API, and its Raft address
    <lock_key>               the key of the granted lease in the queue of etcd's lock `L`, in base64
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from hraft.auth.users import hash_password

#: Times to live are whole hours, so that nothing expires, and the remaining time is the same after rounding.
HOUR_SECONDS = 3600
GRANTED_SECONDS = 10 * HOUR_SECONDS
EXPIRING_SECONDS = 20 * HOUR_SECONDS
#: The keys without a time to live. Those with True have the granted lease.
PLAIN_KEYS = (("a/b", "text", False), ("b", "2", False), ("c", "1", True))
OLD_PASSWORD = "sesame street"
#: A hash with few rounds, so that logins are quick.
PASSWORD_HASH = hash_password(OLD_PASSWORD.encode(), log_n=10)


@dataclass(frozen=True)
class Request:
    """`body` is JSON unless it is bytes. Of a stream, `lines_count` lines are read."""

    method: str
    path: str
    body: Any = None
    headers: Mapping[str, str] = field(default_factory=dict)
    lines_count: int = 0
    #: The response describes the node or its release, so only its status is compared.
    describes_node: bool = False


#: Requests that are sent in order. The later ones show effects that the keys, leases and users do not.
Form = tuple[Request, ...]
