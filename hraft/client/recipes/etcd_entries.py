"""The keys `NAME/<lease>`, with which the clients of etcd and `POST /v3/lock/lock` hold a lock or wait for it.

Their range can also have any number of a program's own keys, such as `NAME/17`. If it has many keys, a node is asked for the
holders instead, which it finds through the leases.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from hraft import limits
from hraft.client.calls import ScopedCalls
from hraft.client.errors import ClientError
from hraft.client.results import KeyValue
from hraft.client.wire.encoding import query_of, read_holders
from hraft.client.wire.messages import Request

#: A range with up to so many keys is read.
_FEW_KEYS_COUNT = 100
#: After this time without the list of holders, the range is read. Nodes of hraft 0.1 lack the list, and a proxy may refuse it.
_HOLDERS_SECONDS = 3.0


class EtcdEntries:
    """Finds these keys of one lock, without their values."""

    def __init__(self, client: ScopedCalls, name: bytes) -> None:
        self._client = client
        self._name = name
        #: The id of a lease is in hexadecimal, without leading zeros.
        self.start, self.end = name + b"/1", name + b"/g"
        #: The number of all keys in that range, when it was last seen.
        self.keys_count = 0

    def among(self, pairs: Iterable[KeyValue]) -> list[KeyValue]:
        """Return the entries among these keys, in the order of their arrival."""
        entries = [pair for pair in pairs if pair.lease and pair.key == b"%b/%x" % (self._name, pair.lease)]
        return sorted(entries, key=lambda pair: pair.create_revision)

    async def read(self, own_key: bytes | None = None, limit: int = 1) -> tuple[list[KeyValue], int]:
        """Return entries in order, and a revision after which a watch has all later changes.

        They include the first one if that holds the lock, or is ahead of `own_key` in a queue with this limit.
        """
        if self.keys_count <= _FEW_KEYS_COUNT:
            page = await self._client.get_many(start=self.start, end=self.end, limit=_FEW_KEYS_COUNT, keys_only=True)
            self.keys_count = page.count
            if page.next is None:
                return self.among(page.pairs), page.revision
        with suppress(ClientError):
            holders, revision = await self._holders(limit)
            if (entries := self.among(holders)) or own_key is None or any(pair.key == own_key for pair in holders):
                return entries, revision
        entries, after, revision = [], None, 0
        while True:
            page = await self._client.get_many(
                start=self.start, end=self.end, after=after, limit=limits.PAGE_KEYS_COUNT, keys_only=True
            )
            entries, after, revision = self.among([*entries, *page.pairs]), page.next, revision or page.revision
            if after is None:
                return entries, revision

    async def _holders(self, limit: int) -> tuple[list[KeyValue], int]:
        calls = self._client.within(self._client.scope.child(within_seconds=_HOLDERS_SECONDS, refused_seconds=0))
        # Only an election with the same name is listed before the lock.
        query = query_of([("prefix", self._name + b"/"), ("limit", str(min(limit + 1, limits.PAGE_KEYS_DEFAULT_COUNT)))])
        return read_holders((await calls.read(Request("GET", "/v1/locks", query))).body)
