"""The results of the client's calls. Keys and values are bytes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal, TypeAlias

from msgspec import Struct


class KeyValue(Struct, frozen=True, gc=False):
    """A key with its record. `value` is empty if only keys were requested. `lease` is None if the key is not attached to one."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int | None = None

    @property
    def text(self) -> str:
        """The value decoded as UTF-8. Invalid bytes become U+FFFD."""
        return self.value.decode("utf-8", "replace")


class PutResult(Struct, frozen=True):
    """The result of a put. `version` counts the writes of the key since its creation.

    `previous` is the record before the write, if it was requested and existed.
    """

    key: bytes
    revision: int
    create_revision: int
    version: int
    lease: int | None = None
    previous: KeyValue | None = None


class DeleteResult(Struct, frozen=True):
    """The number of deleted keys, and the revision of the store afterwards."""

    deleted_count: int
    revision: int
    previous: KeyValue | None = None


class Page(Struct, frozen=True):
    """A page of a range, in key order. Iterating over it gives its `pairs`.

    `next` is the argument `after` for the next page, or None after the last one. `count` is the number of keys in the whole
    range, `revision` that of the store. `age_seconds` is the maximum age of a stale read, or None if it is unknown or the read
    was not stale.
    """

    pairs: tuple[KeyValue, ...]
    next: bytes | None
    count: int
    revision: int
    age_seconds: float | None = None

    def __iter__(self) -> Iterator[KeyValue]:
        return iter(self.pairs)


class PutDone(Struct, frozen=True):
    """The result of a Put or an Increment in a transaction. The record has a value only after an Increment: the sum."""

    record: KeyValue
    previous: KeyValue | None = None


class DeleteDone(Struct, frozen=True):
    """The result of a Delete in a transaction. `previous` has the deleted records, if they were requested."""

    deleted_count: int
    previous: tuple[KeyValue, ...] = ()


class GetDone(Struct, frozen=True):
    """The result of a Get in a transaction: the pairs up to the limit, and the number of keys in the whole range."""

    pairs: tuple[KeyValue, ...]
    count: int


class TxnDone(Struct, frozen=True):
    """The result of a nested transaction."""

    succeeded: bool
    results: tuple[OperationDone, ...]


OperationDone: TypeAlias = PutDone | DeleteDone | GetDone | TxnDone


class TxnResult(Struct, frozen=True):
    """The result of a transaction: whether all comparisons were true, and the results of the executed operations.

    Test its `succeeded`: the result itself is always true.
    """

    succeeded: bool
    revision: int
    results: tuple[OperationDone, ...]


class Event(Struct, frozen=True):
    """A change of one key. `previous` is only set if it was requested.

    `kind` is "put" or "delete". A deletion has no `record`.
    """

    kind: Literal["put", "delete"]
    key: bytes
    mod_revision: int
    record: KeyValue | None = None
    previous: KeyValue | None = None


class Change(Struct, frozen=True):
    """All changes of the watched keys in one revision."""

    revision: int
    events: tuple[Event, ...]


class LeaseTimes(Struct, frozen=True):
    """The times of a lease as seen by the leader. `keys` are only set by `lease_times`."""

    lease: int
    ttl_seconds: float
    remaining_seconds: float
    keys: tuple[bytes, ...] = ()


class LeaseListed(Struct, frozen=True):
    """An entry of the list of leases."""

    lease: int
    ttl_seconds: float
    keys_count: int


class Member(Struct, frozen=True):
    """A member of the cluster. Lag and last contact are None if the node that has responded does not know them."""

    node_id: str
    raft_address: str
    http_address: str | None
    is_voter: bool
    is_leader: bool
    match_index: int | None = None
    lag_count: int | None = None
    last_contact_seconds: float | None = None
    #: Whether it stays a learner until it is promoted.
    is_replica: bool = False


class ClusterView(Struct, frozen=True):
    """The members as seen by one node."""

    cluster_id: str
    term: int
    leader_id: str | None
    members: tuple[Member, ...]
