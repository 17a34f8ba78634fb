"""Leases and the keys that are deleted when they end.

A client grants a lease and renews it, and the leader measures its time (`hraft.server.lease_expiry`). A put with a time to live
creates a lease, too. Nothing has to renew that one, so from feature level 2 on the store keeps its deadline.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from heapq import merge
from itertools import islice
from operator import itemgetter

import msgspec
from sortedcontainers import SortedList

from hraft import limits
from hraft.feature_level import FEATURE_LEVEL
from hraft.kv.commands import AdvanceTime
from hraft.kv.deadlines import NOT_STARTED, Deadlines

#: The memory of the lease of a key with a time to live.
EXPIRING_LEASE_BYTES = 512
#: Leases whose time one entry starts. Like the limits in `hraft.limits`, it never changes.
_STARTED_COUNT = 5_000


class Lease(msgspec.Struct, frozen=True, gc=False):
    """A lease. `keys` is used as a set. `owner` is the user who created the lease, or "" without authentication.

    With `ends_without_keys`, a put with a time to live has created it. It ends with the command that leaves it without keys, or
    after `deadline_ms` by the time of the store.
    """

    ttl_seconds: int
    owner: str = ""
    ends_without_keys: bool = False
    deadline_ms: int = NOT_STARTED
    keys: dict[bytes, None] = {}


class Leases:
    """All leases by id. Ids are in the order of creation, and never below the index of the entry that creates the lease.

    A lease ends immediately, but its keys are deleted in several steps. The ended lease is kept until all its keys are deleted.
    """

    def __init__(self) -> None:
        self.feature_level = FEATURE_LEVEL
        self._granted: dict[int, Lease] = {}
        self._granted_ids = SortedList()
        #: The leases that end without keys. There may be millions, which must not slow down the others.
        self._expiring: dict[int, Lease] = {}
        self._expiring_ids = SortedList()
        self.deadlines = Deadlines()
        #: The number of leases of each owner: of those that were granted, and of all.
        self._granted_counts: Counter[str] = Counter()
        self._counts: Counter[str] = Counter()
        self._ended: dict[int, Lease] = {}
        self._ended_ids = SortedList()
        #: Number of keys of ended leases that still have to be deleted.
        self.ended_keys_count = 0
        #: Leases that have lost their last key in the present command, which may still attach another one.
        self.emptied: list[int] = []
        #: The keys whose lease does not exist, with its id. Only earlier releases, and feature level 1, leave such keys.
        self.orphans: dict[bytes, int] = {}
        #: The last id if it is above the index of its entry, because an entry has created several leases; otherwise 0.
        self.ahead_id = 0
        #: Number of leases that were granted, renewed or ended since this object was created.
        self.changes_count = 0

    def __len__(self) -> int:
        return len(self._granted) + len(self._expiring)

    @property
    def expiring_count(self) -> int:
        return len(self._expiring)

    def refusal(self, owner: str) -> str:
        """Return why this user must not be granted another lease, or "". Before feature level 2, all leases count.

        A user may not have more leases than are still free. So a single user gets at most half of the limit, and some are always
        left for others. Without authentication, all leases have the owner "", for which only the total limit applies.
        """
        count, counts = (len(self._granted), self._granted_counts) if self.feature_level >= 2 else (len(self), self._counts)
        free_count = limits.LEASES_COUNT - count
        if free_count <= 0:
            return f"the limit of {limits.LEASES_COUNT} leases is reached"
        if owner and counts[owner] >= free_count:
            return f"user {owner} has {counts[owner]} leases, and only {free_count} are left for all users"
        return ""

    def get(self, lease: int) -> Lease | None:
        return self._granted.get(lease) or self._expiring.get(lease)

    def after(self, lease: int, expiring_count: int | None = None, granted_count: int | None = None) -> list[int]:
        """Return the ids above this one in order, without visiting others. The counts limit each of the two kinds."""
        found = list(islice(self._granted_ids.irange(lease + 1), granted_count))
        if expiring_count != 0:
            found += islice(self._expiring_ids.irange(lease + 1), expiring_count)
            found.sort()
        return found

    def expired(self, keys_count: int) -> list[int]:
        """Return the first leases whose deadline has passed, until so many keys would wait for their deletion."""
        found, keys_count = [], keys_count - self.ended_keys_count
        for lease in self.deadlines.expired(max(0, keys_count)):
            if keys_count > 0:
                found.append(lease)
                keys_count -= len(self._expiring[lease].keys)
        return found

    def as_of_now(self) -> tuple[int, Iterator[tuple[int, Lease, bool]]]:
        """Return the number of leases that a snapshot needs, and each with its id and whether it has ended, ordered by id.

        Except for their `keys`, the leases stay valid while the store changes, and may be used in another thread.
        """
        # Two lists are copied several times faster than a dictionary.
        parts = [(list(each), list(each.values()), [False] * len(each)) for each in (self._granted, self._expiring)]
        ended_ids = list(self._ended_ids)
        parts.append((ended_ids, list(map(self._ended.__getitem__, ended_ids)), [True] * len(ended_ids)))
        return len(self) + len(ended_ids), merge(*(zip(*part, strict=True) for part in parts), key=itemgetter(0))

    def create(self, index: int, lease: Lease) -> int:
        """Add a lease that the entry with this index creates, and return its id."""
        lease_id = max(index, self.ahead_id + 1)
        lease_id += self.get(lease_id) is not None
        self.ahead_id = lease_id if lease_id > index else 0
        self.add(lease_id, lease)
        return lease_id

    def add(self, lease_id: int, lease: Lease) -> None:
        """Add a lease whose id is above all others."""
        if lease.ends_without_keys:
            self._expiring[lease_id] = lease
            self._expiring_ids.add(lease_id)
            self.deadlines.add(lease_id, lease.deadline_ms)
        else:
            self._granted[lease_id] = lease
            self._granted_ids.add(lease_id)
            self._granted_counts[lease.owner] += 1
        self._counts[lease.owner] += 1
        self.changes_count += 1

    def end(self, lease: int) -> int:
        """End a lease if it exists. Return the number of its keys, which still have to be deleted."""
        ended = self._granted.pop(lease, None) or self._expiring.pop(lease, None)
        if ended is None:
            return 0
        if ended.ends_without_keys:
            self._expiring_ids.remove(lease)
            self.deadlines.remove(lease, ended.deadline_ms)
        else:
            self._granted_ids.remove(lease)
            self._granted_counts[ended.owner] -= 1
        self._counts[ended.owner] -= 1
        self.changes_count += 1
        if ended.keys:
            self._ended[lease] = msgspec.structs.replace(ended, deadline_ms=NOT_STARTED)
            self._ended_ids.add(lease)
            self.ended_keys_count += len(ended.keys)
        return len(ended.keys)

    def renew(self, lease: int) -> None:
        """Give a lease that ends without keys its whole time to live again. Do nothing for others."""
        if lease in self._expiring:
            self._set_deadline(lease, NOT_STARTED)
            self.changes_count += 1

    def advance(self, time: AdvanceTime) -> None:
        """Set the time, from which the time to live of new and renewed leases counts."""
        self.deadlines.advance(time)
        for lease in self.deadlines.unstarted(_STARTED_COUNT):
            self._set_deadline(lease, time.time_ms + self._expiring[lease].ttl_seconds * 1000)

    def _set_deadline(self, lease: int, deadline_ms: int) -> None:
        old = self._expiring[lease]
        self._expiring[lease] = msgspec.structs.replace(old, deadline_ms=deadline_ms)
        self.deadlines.add(lease, deadline_ms)  # First, because the time ends with the last deadline.
        self.deadlines.remove(lease, old.deadline_ms)

    def next_ended_keys(self, count: int) -> list[bytes]:
        """Return up to `count` keys of ended leases, in the same order on every node."""
        keys: list[bytes] = []
        for lease in self._ended_ids:
            keys += sorted(self._ended[lease].keys)[: count - len(keys)]
            if len(keys) == count:
                break
        return keys

    def attach(self, key: bytes, lease: int) -> None:
        """Attach a key to a lease. If the lease does not exist, add the key to `orphans`."""
        found = self.get(lease)
        if found is None:
            self.orphans[key] = lease
        else:
            found.keys[key] = None

    def detach(self, key: bytes, lease: int) -> None:
        """Detach a key from a lease, which may have ended. Call `end_emptied` at the end of the command."""
        found = self.get(lease)
        if found is not None:
            found.keys.pop(key, None)
            if found.ends_without_keys and not found.keys:
                self.emptied.append(lease)
                if self.feature_level < 2:
                    self.end_emptied()
        elif lease in self._ended:
            keys = self._ended[lease].keys
            self.ended_keys_count -= key in keys
            keys.pop(key, None)
            if not keys:
                del self._ended[lease]
                self._ended_ids.remove(lease)
        else:
            del self.orphans[key]

    def end_emptied(self) -> None:
        """End the leases that end without keys, and have none."""
        while self.emptied:
            lease = self.emptied.pop()
            if lease in self._expiring and not self._expiring[lease].keys:
                self.end(lease)
