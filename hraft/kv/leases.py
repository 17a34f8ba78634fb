"""Leases and the keys that are deleted when they end. The leader measures the time in `hraft.server.lease_expiry`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from heapq import merge
from itertools import takewhile
from operator import itemgetter

from hraft import limits


class Lease:
    """A lease. `keys` is used as a set. `owner` is the user who created the lease, or "" without authentication.

    With `ends_without_keys`, it ends with the command that leaves it without keys.
    """

    __slots__ = ("ends_without_keys", "keys", "owner", "ttl_seconds")

    def __init__(self, ttl_seconds: int, owner: str = "", ends_without_keys: bool = False) -> None:
        self.ttl_seconds = ttl_seconds
        self.owner = owner
        self.ends_without_keys = ends_without_keys
        self.keys: dict[bytes, None] = {}


class Leases:
    """All leases by id. The id is the index of the entry that created the lease, so ids are in the order of creation.

    A lease ends immediately, but its keys are deleted in several steps. The ended lease is kept until all its keys are deleted.
    """

    def __init__(self) -> None:
        self._leases: dict[int, Lease] = {}
        self._counts: Counter[str] = Counter()
        self._ended: dict[int, Lease] = {}
        #: Leases that have lost their last key in the present command, which may still attach another one.
        self._emptied: list[int] = []
        #: At feature level 1, such a lease ends in the middle of the command.
        self.ends_emptied_at_once = False
        #: The keys whose lease does not exist, with its id. Only earlier releases, and feature level 1, leave such keys.
        self.orphans: dict[bytes, int] = {}
        #: Number of leases that were granted or ended since this object was created.
        self.changes_count = 0

    def __len__(self) -> int:
        return len(self._leases)

    def refusal(self, owner: str) -> str:
        """Return why this user must not create another lease, or "".

        A user may not have more leases than are still free. So a single user gets at most half of the limit, and some are always
        left for others. Without authentication, all leases have the owner "", for which only the total limit applies.
        """
        free_count = limits.LEASES_COUNT - len(self._leases)
        if free_count <= 0:
            return f"the limit of {limits.LEASES_COUNT} leases is reached"
        if owner and self._counts[owner] >= free_count:
            return f"user {owner} has {self._counts[owner]} leases, and only {free_count} are left for all users"
        return ""

    def get(self, lease: int) -> Lease | None:
        return self._leases.get(lease)

    def after(self, lease: int) -> list[int]:
        """Return the ids above this one in order, without visiting others."""
        found = list(takewhile(lambda later: later > lease, reversed(self._leases)))
        found.reverse()
        return found

    @property
    def ended_keys_count(self) -> int:
        """Number of keys of ended leases that still have to be deleted."""
        return sum(len(lease.keys) for lease in self._ended.values())

    def as_of_now(self) -> tuple[int, Iterator[tuple[int, int, str, bool, bool]]]:
        """Return the number of leases that a snapshot needs, and of each its id, time to live, owner, whether it has ended, and
        whether it ends without keys.

        They are ordered by id. The iterator stays valid while leases change, and may be used in another thread.
        """
        active, ended = self._leases.copy(), sorted(self._ended.items(), key=itemgetter(0))
        listed = merge(
            ((lease, found.ttl_seconds, found.owner, False, found.ends_without_keys) for lease, found in active.items()),
            ((lease, found.ttl_seconds, found.owner, True, found.ends_without_keys) for lease, found in ended),
        )
        return len(active) + len(ended), listed

    def grant(self, lease: int, ttl_seconds: int, owner: str = "", ends_without_keys: bool = False) -> None:
        self._leases[lease] = Lease(ttl_seconds, owner, ends_without_keys)
        self.changes_count += 1
        self._counts[owner] += 1

    def end(self, lease: int) -> int:
        """End a lease if it exists. Return the number of its keys, which still have to be deleted."""
        ended = self._leases.pop(lease, None)
        if ended is None:
            return 0
        self._counts[ended.owner] -= 1
        self.changes_count += 1
        if not ended.keys:
            return 0
        self._ended[lease] = ended
        return len(ended.keys)

    def next_ended_keys(self, count: int) -> list[bytes]:
        """Return up to `count` keys of ended leases, in the same order on every node."""
        keys: list[bytes] = []
        for lease in sorted(self._ended):
            keys += sorted(self._ended[lease].keys)[: count - len(keys)]
            if len(keys) == count:
                break
        return keys

    def attach(self, key: bytes, lease: int) -> None:
        """Attach a key to a lease. If the lease does not exist, add the key to `orphans`."""
        found = self._leases.get(lease)
        if found is None:
            self.orphans[key] = lease
        else:
            found.keys[key] = None

    def detach(self, key: bytes, lease: int) -> None:
        """Detach a key from a lease, which may have ended. Call `end_emptied` at the end of the command."""
        found = self._leases.get(lease)
        if found is not None:
            found.keys.pop(key, None)
            if found.ends_without_keys and not found.keys:
                self._emptied.append(lease)
                if self.ends_emptied_at_once:
                    self.end_emptied()
        elif lease in self._ended:
            self._ended[lease].keys.pop(key, None)
            if not self._ended[lease].keys:
                del self._ended[lease]
        else:
            del self.orphans[key]

    def end_emptied(self) -> None:
        """End the leases that end without keys, and have none."""
        while self._emptied:
            lease = self._emptied.pop()
            if lease in self._leases and not self._leases[lease].keys:
                self.end(lease)
