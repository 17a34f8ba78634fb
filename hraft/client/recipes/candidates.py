"""Finds the leader of an election: the oldest candidate, which can be an hraft client or an etcd client."""

from collections.abc import Iterable

from hraft.client.calls import ScopedCalls
from hraft.client.errors import Forbidden
from hraft.client.recipes.etcd_entries import EtcdEntries
from hraft.client.recipes.lock_queue import is_entry, queue_prefix, read_queue
from hraft.client.results import Change, KeyValue
from hraft.client.watch_stream import WatchStream
from hraft.client.wire.encoding import range_query

#: Part of the names of election keys. It differs from that of lock keys, so a lock and an election can have the same name.
KIND = "leader"
#: If the range of an election has at most this many keys, one request reads them all. The number is small, because that request
#: also returns the values of any application keys in the range.
_FEW_KEYS_COUNT = 10


class Candidates:
    """The candidates of one election. Call `read` first. To follow them, pass each change of `watch` to `update`.

    The keys of both kinds of candidate lie in one range, which can also contain any number of application keys.
    """

    def __init__(self, client: ScopedCalls, name: bytes) -> None:
        self._client = client
        self._prefix = queue_prefix(name, KIND)
        self._etcd = EtcdEntries(client, self._prefix)
        self._start, self._end = self._etcd.start, self._prefix + b"\xff"
        self._pairs: dict[bytes, KeyValue] = {}
        self._revision = 0
        #: False if etcd clients may be missing that wait behind the leader.
        self._is_complete = True
        #: Whether the next leader is unknown, so that the candidates must be read again.
        self.is_outdated = False

    @property
    def first(self) -> KeyValue | None:
        """The key of the leader, or None if there is no candidate."""
        return _oldest(self._pairs.values())

    async def read(self) -> None:
        """Read the candidates. An etcd client is only found if the user has permission to read its key."""
        try:
            page = await self._client.get_many(start=self._start, end=self._end, limit=_FEW_KEYS_COUNT)
            if page.next is None:
                pairs, self._revision = [pair for pair in page.pairs if self._is_candidate(pair)], page.revision
            else:
                pairs, self._revision = await self._read_large_range()
        except Forbidden:
            self._start = self._prefix
            pairs, self._revision = await read_queue(self._client, self._prefix)
        self._pairs = {pair.key: pair for pair in pairs}

    async def _read_large_range(self) -> tuple[list[KeyValue], int]:
        """Return the leader and all hraft candidates, and a revision from which a watch misses no later change."""
        while True:
            queue, revision = await read_queue(self._client, self._prefix)
            entries, _ = await self._etcd.read(queue[0].key if queue else None)
            self._is_complete = not entries and self._etcd.has_few_keys
            oldest = _oldest([*queue, *entries])
            if oldest is None:
                return [], revision
            # The two reads were separate. No older candidate can appear, so this one leads if it is still there.
            leader = await self._client.get(oldest.key)
            if leader is not None and leader.create_revision == oldest.create_revision:
                return [*queue, leader], revision

    def watch(self) -> WatchStream:
        # Replaying changes from before the read would bring back candidates that have left, and one of them could be reported as
        # the leader.
        return self._client.changes(range_query(None, self._start, self._end), self._revision)

    def update(self, change: Change) -> None:
        leader = None if self._is_complete else self.first
        for event in change.events:
            if event.record is not None and self._is_candidate(event.record):
                self._pairs[event.key] = event.record
            else:
                self._pairs.pop(event.key, None)
        if leader is not None and leader.key not in self._pairs:
            self.is_outdated = True

    def _is_candidate(self, pair: KeyValue) -> bool:
        return is_entry(pair, self._prefix) or self._etcd.is_entry(pair)


def _oldest(pairs: Iterable[KeyValue]) -> KeyValue | None:
    return min(pairs, key=lambda pair: pair.create_revision, default=None)
