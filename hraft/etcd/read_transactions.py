"""Read-only etcd transactions. Like range reads, they write no log entry, and they have the limits of a range read."""

from collections.abc import Iterator
from operator import eq, gt, lt, ne
from typing import Any, Final

from hraft.etcd.errors import REFUSALS, EtcdError, response_too_large
from hraft.etcd.messages import (
    Compare,
    CompareResult,
    CompareTarget,
    KeyValue,
    RangeRequest,
    RangeResponse,
    RequestOp,
    ResponseHeader,
    ResponseOp,
    TxnRequest,
    TxnResponse,
)
from hraft.etcd.ranges import Found, build_range_response, key_value, look_up_current_range, look_up_range
from hraft.kv.store import KeyValueStore
from hraft.steps import Steps
from hraft.web.bodies import STEP_RECORDS_COUNT

_RELATIONS: Final = {CompareResult.EQUAL: eq, CompareResult.GREATER: gt, CompareResult.LESS: lt, CompareResult.NOT_EQUAL: ne}
_TARGETS: Final = ("version", "create_revision", "mod_revision", "value", "lease")
#: The minimum overhead of one key in a response, in addition to the bytes of its name and value.
_KEY_BYTES: Final = 10


def simple_operations(request: TxnRequest) -> Iterator[RequestOp]:
    """Yield the operations of both branches of a transaction, replacing each nested transaction by its own operations."""
    for operation in (*request.success, *request.failure):
        if operation.request_txn is None or operation.request_put or operation.request_delete_range:
            yield operation
        else:
            yield from simple_operations(operation.request_txn)


class ReadTransaction:
    """Executes a read-only transaction against one consistent state of the store.

    `response` is a generator, and the store can change whenever it yields. The constructor therefore captures, all at once, every
    key that the transaction may compare or read at the current revision. Reads that name a revision need no capture.
    """

    def __init__(self, store: KeyValueStore, request: TxnRequest, limit_bytes: int) -> None:
        self._store = store
        self._limit_bytes = limit_bytes
        self._revision = store.revision + 1
        #: The captured keys for each Compare and RangeRequest, by the id() of that object.
        self._found: dict[int, Found] = {}
        self._size_bytes = 0
        self._take(request)

    def _take(self, request: TxnRequest) -> None:
        for compare in request.compare:
            self._found[id(compare)] = look_up_current_range(self._store, RangeRequest(compare.key, compare.range_end))
        for operation in (*request.success, *request.failure):
            if operation.request_txn is not None:
                self._take(operation.request_txn)
            elif operation.request_range is not None and operation.request_range.revision <= 0:
                self._found[id(operation.request_range)] = look_up_current_range(self._store, operation.request_range)

    def response(self, request: TxnRequest, header: ResponseHeader) -> Steps[TxnResponse]:
        """Evaluate the comparisons, run the reads of the selected branch, and return the response. May raise EtcdError."""
        response = TxnResponse(header, True, [])
        for compare in request.compare:
            response.succeeded = response.succeeded and (yield from self._is_true(compare))
        for operation in request.success if response.succeeded else request.failure:
            if operation.request_txn is not None:
                nested = yield from self.response(operation.request_txn, ResponseHeader())
                response.responses.append(ResponseOp(response_txn=nested))
            elif operation.request_range is not None:
                if response.responses:
                    yield
                response.responses.append(ResponseOp(response_range=(yield from self._range(operation.request_range))))
        return response

    def _is_true(self, compare: Compare) -> Steps[bool]:
        relation: Any = _RELATIONS[compare.result]
        target, count = _TARGETS[compare.target], 0
        operand = getattr(compare, target)
        for count, pair in enumerate(self._found.pop(id(compare))[0], 1):
            if not relation(getattr(key_value(*pair), target), operand):
                return False
            if count % STEP_RECORDS_COUNT == 0:
                yield
        if count > 1:
            yield
        return count > 0 or (compare.target is not CompareTarget.VALUE and relation(getattr(KeyValue(), target), operand))

    def _range(self, request: RangeRequest) -> Steps[RangeResponse]:
        if request.revision > self._revision:
            raise EtcdError(*REFUSALS["bad_revision"])
        found = (yield from look_up_range(self._store, request)) if request.revision > 0 else self._found.pop(id(request))
        response = yield from build_range_response(request, *found, ResponseHeader(revision=self._revision))
        for number, kv in enumerate(response.kvs, 1):
            self._size_bytes += _KEY_BYTES + len(kv.key) + len(kv.value)
            if number % STEP_RECORDS_COUNT == 0:
                yield
        if self._size_bytes > self._limit_bytes:
            raise response_too_large(self._limit_bytes)
        return response
