"""Range reads in the etcd API: finds the keys in a range, and then filters, sorts and limits them."""

import sys
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import islice
from operator import attrgetter
from typing import Any, Final, TypeAlias

from hraft.etcd.errors import (
    REFUSALS,
    EtcdError,
)
from hraft.etcd.messages import (
    DeleteRangeResponse,
    KeyValue,
    RangeRequest,
    RangeResponse,
    ResponseHeader,
    SortOrder,
    SortTarget,
)
from hraft.kv.commands import (
    TO_THE_LAST,
)
from hraft.kv.records import Record
from hraft.kv.results import (
    DeleteDone,
)
from hraft.kv.store import KeyValueStore
from hraft.steps import Steps
from hraft.web.bodies import STEP_RECORDS_COUNT

#: The number of keys to sort before yielding, so that the event loop is not blocked.
_SORTED_KEYS_COUNT = 1_000

#: The result of looking up a range: an iterator over the (key, record) pairs that the response needs, and the number of keys in
#: the whole range. The number may be None if the iterator yields every key in the range.
Found: TypeAlias = tuple[Iterator[tuple[bytes, Record]], int | None]


def bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    """Convert an etcd key and range end into a (start, end) range as in `hraft.kv.commands`. An end of None means one key."""
    return key, TO_THE_LAST if range_end == b"\0" else range_end or None


def look_up_range(store: KeyValueStore, request: RangeRequest) -> Steps[Found]:
    """Look up the keys of a range at the revision that the request names.

    If the request names no revision, use the state of the store when this generator first runs. The returned iterator stays valid
    while the store changes.
    """
    if request.revision <= 0:
        return look_up_current_range(store, request)
    revision = request.revision - 1
    if revision > store.revision:
        raise EtcdError(*REFUSALS["bad_revision"])
    if store.is_compacted and store.oldest_revision >= revision != store.revision:
        raise EtcdError(*REFUSALS["compacted"])
    pairs, count = yield from store.range_at(revision, *bounds(request.key, request.range_end))
    return islice(pairs, 0 if request.count_only else first_count(request)), count


def look_up_current_range(store: KeyValueStore, request: RangeRequest) -> Found:
    """Look up the keys of a range in the current state of the store. Unlike `look_up_range`, this ignores `request.revision`."""
    start, end = bounds(request.key, request.range_end)
    if end is None:
        record = store.get(start)
        return iter(() if record is None else ((start, record),)), None
    count = store.count(start, end)
    if request.count_only:
        return iter(()), count
    return store.range_as_of_now(start, end, first_count(request) or count), count


_SORT_KEYS: Final = {
    SortTarget.KEY: attrgetter("key"),
    SortTarget.VERSION: attrgetter("version"),
    SortTarget.CREATE: attrgetter("create_revision"),
    SortTarget.MOD: attrgetter("mod_revision"),
    SortTarget.VALUE: attrgetter("value"),
}


def is_in_order(request: RangeRequest) -> bool:
    """Return whether the response needs only the first keys of the range, in key order and without filtering.

    This includes an unfiltered request with a sort target but no sort order, because etcd then applies the limit before it sorts.
    """
    filters = request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision
    is_ascending = request.sort_target is SortTarget.KEY and request.sort_order is SortOrder.ASCEND
    return not any(filters) and (is_ascending or request.sort_order is SortOrder.NONE)


def first_count(request: RangeRequest) -> int | None:
    """Return how many keys must be read from the start of the range, or None if all keys are needed.

    If an unfiltered request has a limit and a sort target other than the key, but no sort order, one key more than the limit is
    read and sorted, as etcd does.
    """
    if request.limit <= 0 or not is_in_order(request):
        return None
    return request.limit if request.sort_target is SortTarget.KEY else min(request.limit + 1, sys.maxsize)


def build_range_response(
    request: RangeRequest, pairs: Iterable[tuple[bytes, Record]], count: int | None, header: ResponseHeader
) -> Steps[RangeResponse]:
    """Filter, sort and limit the keys in `pairs` as the request asks, and return the response.

    `count` is the number of keys in the whole range. It may be None if `pairs` contains all of them.
    """
    is_plain = is_in_order(request)
    needed_count = 0 if request.count_only else first_count(request) or sys.maxsize
    mod_revisions = range(request.min_mod_revision, (request.max_mod_revision or 2**63) + 1)
    create_revisions = range(request.min_create_revision, (request.max_create_revision or 2**63) + 1)
    kvs: list[KeyValue] = []
    found_count = 0
    for found_count, (key, record) in enumerate(pairs, 1):
        if len(kvs) < needed_count:
            kv = key_value(key, record)
            if kv.mod_revision in mod_revisions and kv.create_revision in create_revisions:
                kvs.append(kv)
        if found_count % STEP_RECORDS_COUNT == 0:
            yield
    count = found_count if count is None else count
    if request.count_only:
        return RangeResponse(header, count=count)
    has_more = 0 < request.limit < (count if is_plain else len(kvs))
    if not is_plain or request.sort_target is not SortTarget.KEY:
        is_descending = request.sort_order is SortOrder.DESCEND
        kvs = yield from _sorted(kvs, _SORT_KEYS[request.sort_target], is_descending, max(0, request.limit))
    if request.keys_only:
        for number, kv in enumerate(kvs):
            kv.value = b""
            if number % STEP_RECORDS_COUNT == 0:
                yield
    return RangeResponse(header, kvs, has_more, count)


def _sorted(kvs: list[KeyValue], key: Any, is_descending: bool, limit: int) -> Steps[list[KeyValue]]:
    """Sort `kvs` by the function `key`, and return the first `limit` items, or all items if `limit` is 0.

    `kvs` is emptied a batch at a time, because freeing a million keys at once would block the event loop for 100 ms.
    """
    parts, merged = [], []
    while kvs:
        parts.append(sorted(kvs[-_SORTED_KEYS_COUNT:], key=key, reverse=is_descending))
        del kvs[-_SORTED_KEYS_COUNT:]
        yield
    parts.reverse()
    for kv in islice(merge(*parts, key=key, reverse=is_descending), limit or None):
        merged.append(kv)
        if len(merged) % STEP_RECORDS_COUNT == 0:
            yield
    for part in parts:
        part.clear()
        yield
    return merged


def key_value(key: bytes, record: Record) -> KeyValue:
    """Convert a key and its store record into an etcd `KeyValue`. etcd revisions are one higher than the store's."""
    return KeyValue(key, record.create_revision + 1, record.mod_revision + 1, record.version, record.value, record.lease)


def previous_of(pair: Any) -> KeyValue | None:
    return None if pair is None else key_value(pair.key, pair.record)


def deleted_of(done: DeleteDone, header: ResponseHeader) -> DeleteRangeResponse:
    return DeleteRangeResponse(header, done.deleted_count, [key_value(pair.key, pair.record) for pair in done.previous])
