"""Translates etcd transactions into transactions of hraft's store, and the store's results into etcd responses."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, TypeAlias, cast

from hraft import limits
from hraft.etcd.errors import (
    FAILING_LEASES,
    INVALID,
    READS_TOO_MUCH,
    EtcdError,
    check_key,
)
from hraft.etcd.messages import (
    Compare,
    CompareResult,
    CompareTarget,
    DeleteRangeRequest,
    PutRequest,
    PutResponse,
    RangeRequest,
    RequestOp,
    ResponseHeader,
    ResponseOp,
    SortTarget,
    TxnRequest,
    TxnResponse,
)
from hraft.etcd.ranges import Found, bounds, build_range_response, deleted_of, first_count, look_up_range, previous_of
from hraft.etcd.read_transactions import ReadTransaction, simple_operations
from hraft.etcd.serializable_reads import serializable_read
from hraft.etcd.writes import applied_write
from hraft.execution.permissions import touches_of
from hraft.execution.plans import Plan, Read, Then
from hraft.kv import commands
from hraft.kv.commands import (
    DeleteRange,
    GetRange,
    Operation,
    Put,
    Transaction,
    TransactionTooLarge,
)
from hraft.kv.results import (
    DeleteDone,
    OperationDone,
    PutDone,
    Transacted,
    TransactionDone,
)
from hraft.kv.store import KeyValueStore
from hraft.steps import Steps
from hraft.web.bodies import STEP_RECORDS_COUNT

#: The results of a transaction's reads at past revisions, by the id() of each RangeRequest.
_Past: TypeAlias = Mapping[int, Found]
#: A function that returns the response header for a store revision.
_Header: TypeAlias = Callable[[int], ResponseHeader]


def plan_of(message: TxnRequest, header: _Header, response_limit_bytes: int) -> Plan[TxnResponse]:
    """Return the plan that executes an etcd transaction. Raise EtcdError if the transaction is invalid."""
    transaction = transaction_of(message)
    operations = list(simple_operations(message))
    if not any(each.request_put or each.request_delete_range for each in operations):

        def answer(store: KeyValueStore) -> Steps[TxnResponse]:
            return ReadTransaction(store, message, response_limit_bytes).response(message, header(store.revision))

        # Use this node's possibly stale data only if there are reads and all of them are serializable. Comparisons have no
        # `serializable` flag, so a transaction with only comparisons is linearizable.
        if operations and all(each.request_range and each.request_range.serializable for each in operations):
            revision = max(each.request_range.revision for each in operations if each.request_range)
            return serializable_read(tuple(touches_of(transaction)), answer, revision)
        return Read(tuple(touches_of(transaction)), answer)

    def write(transaction: Transaction, past: _Past) -> Plan[TxnResponse]:
        return applied_write(transaction, lambda result: _transacted(message, cast(Transacted, result), past, header))

    def write_with(reads: _PastReads) -> Plan[TxnResponse]:
        past, unavailable = reads.found, reads.unavailable
        if not unavailable:
            return write(transaction, past)
        # Some reads at past revisions have failed. As in etcd, the transaction must fail only if it executes a branch that
        # contains such a read, so rewrite those branches to make the store reject them.
        checked = _with_failing_branches(unavailable, message, transaction)
        try:
            checked.check()
        # The rewritten transaction is invalid if several nested transactions in one branch contain failed reads. Report the first
        # read error.
        except ValueError:
            raise EtcdError(*next(iter(unavailable.values()))) from None
        return write(checked, past)

    if not _has_past_reads(message):
        return write(transaction, {})
    # Do the reads at past revisions before submitting the write, so that an error in them means that nothing was written. Reading
    # early is safe, because past revisions never change.
    return Then(Read(tuple(touches_of(transaction)), lambda store: _PastReads(store).of(message)), write_with)


def _transacted(message: TxnRequest, transacted: Transacted, past: _Past, header: _Header) -> Steps[TxnResponse]:
    responses = yield from _responses(message, transacted, _Revisions(transacted), past)
    return TxnResponse(header(transacted.revision), transacted.succeeded, responses)


def transaction_of(request: TxnRequest) -> Transaction:
    """Convert an etcd transaction into a store transaction. Raise EtcdError if the transaction is invalid."""
    transaction = _transaction(request)
    try:
        transaction.check()
    except TransactionTooLarge as error:
        raise EtcdError(INVALID, "etcdserver: too many operations in txn request") from error
    except ValueError as error:
        raise EtcdError(INVALID, "etcdserver: duplicate key given in txn request") from error
    return transaction


def _transaction(request: TxnRequest) -> Transaction:
    then, otherwise = tuple(map(_operation, request.success)), tuple(map(_operation, request.failure))
    return Transaction(tuple(map(_compare, request.compare)), then, otherwise)


def _operation(operation: RequestOp) -> Operation:
    if operation.request_put is not None:
        return put_of(operation.request_put)
    if operation.request_delete_range is not None:
        return delete_of(operation.request_delete_range)
    if operation.request_txn is not None:
        return _transaction(operation.request_txn)
    request = operation.request_range
    if request is None:
        raise EtcdError(INVALID, "etcdserver: key not found")
    check_key(request.key)
    start, end = bounds(request.key, request.range_end)
    if request.count_only or request.revision > 0:
        return GetRange(start, end, 1, keys_only=True)
    needs_values = not request.keys_only or request.sort_target is SortTarget.VALUE
    return GetRange(start, end, first_count(request), not needs_values)


def put_of(request: PutRequest) -> Put:
    check_key(request.key)
    if request.ignore_value and request.value:
        raise EtcdError(INVALID, "etcdserver: value is provided")
    if request.ignore_lease and request.lease:
        raise EtcdError(INVALID, "etcdserver: lease is provided")
    lease = request.lease if request.lease >= 0 else NO_LEASE
    return Put(request.key, request.value, lease, request.prev_kv, request.ignore_value, request.ignore_lease)


def delete_of(request: DeleteRangeRequest) -> DeleteRange:
    check_key(request.key)
    return DeleteRange(*bounds(request.key, request.range_end), request.prev_kv)


_RELATIONS: Final = {
    CompareResult.EQUAL: "=",
    CompareResult.GREATER: ">",
    CompareResult.LESS: "<",
    CompareResult.NOT_EQUAL: "!=",
}


def _compare(compare: Compare) -> commands.Compare:
    """Convert an etcd comparison into a store comparison."""
    check_key(compare.key)
    start, end = bounds(compare.key, compare.range_end)
    relation: Any = _RELATIONS[compare.result]
    target: Any = ("version", "create_revision", "mod_revision", "value", "lease")[compare.target]
    operand = getattr(compare, target)
    always, never = commands.Compare(start, "version", "<", 2**63 - 1, end), commands.Compare(start, "version", "<", 0, end)
    if compare.target is CompareTarget.VALUE:
        return commands.Compare(start, target, relation, operand, end)
    if compare.target in (CompareTarget.CREATE, CompareTarget.MOD) and operand > 0:
        if operand == 1 and relation != ">":
            # etcd revision 1 is the empty store, so no key has it. It needs special handling, because subtracting 1 would give
            # the store revision 0, which in a comparison matches a missing key.
            return {"=": never, "!=": always, "<": commands.Compare(start, target, "<", 1, end)}[relation]
        operand -= 1
    if operand < 0:
        return always if relation in (">", "!=") else never
    return commands.Compare(start, target, relation, operand, end)


def _responses(
    request: TxnRequest, done: Transacted | TransactionDone, revisions: _Revisions, past: _Past
) -> Steps[list[ResponseOp]]:
    responses = []
    for operation, result in zip(request.success if done.succeeded else request.failure, done.results, strict=True):
        if isinstance(result, TransactionDone):
            nested = yield from _responses(cast(TxnRequest, operation.request_txn), result, revisions, past)
            responses.append(ResponseOp(response_txn=TxnResponse(ResponseHeader(), result.succeeded, nested)))
            continue
        header = ResponseHeader(revision=revisions.after(result) + 1)
        if isinstance(result, PutDone):
            responses.append(ResponseOp(response_put=PutResponse(header, previous_of(result.previous))))
        elif isinstance(result, DeleteDone):
            responses.append(ResponseOp(response_delete_range=deleted_of(result, header)))
        else:
            wanted = cast(RangeRequest, operation.request_range)
            present = ((pair.key, pair.record) for pair in result.pairs), result.count
            found = yield from build_range_response(wanted, *past.get(id(wanted), present), header)
            responses.append(ResponseOp(response_range=found))
    return responses


def _has_past_reads(request: TxnRequest) -> bool:
    """Return whether a transaction, or one nested in it, contains a read that names a revision."""
    return any(
        (each.request_range is not None and each.request_range.revision > 0)
        or (each.request_txn is not None and _has_past_reads(each.request_txn))
        for each in (*request.success, *request.failure)
    )


class _PastReads:
    """Executes a transaction's reads at past revisions, before the transaction is submitted.

    Their results cannot change, so the store does not have to execute these reads as part of the transaction. They are subject to
    the same key count and size limits as the reads that the store does execute.
    """

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store
        #: The keys that each successful read has found, by the id() of its RangeRequest.
        self.found: dict[int, Found] = {}
        #: The error code and message of each failed read, by the id() of its RangeRequest.
        self.unavailable: dict[int, tuple[int, str]] = {}
        #: The number of keys and the number of bytes that the current branch has read so far.
        self._keys_count = self._size_bytes = 0

    def of(self, request: TxnRequest) -> Steps[_PastReads]:
        """Do the past reads of both branches of `request`, and return this object.

        Only one branch will be executed, so only the larger branch counts against the limits.
        """
        before = most = self._keys_count, self._size_bytes
        for branch in (request.success, request.failure):
            self._keys_count, self._size_bytes = before
            for operation in branch:
                wanted = operation.request_range
                if operation.request_txn is not None:
                    yield from self.of(operation.request_txn)
                elif wanted is not None and wanted.revision > 0:
                    try:
                        self.found[id(wanted)] = yield from self._read(wanted)
                    except EtcdError as error:
                        self.unavailable[id(wanted)] = error.code, str(error)
                        break  # Skip the rest of this branch, because the branch fails if it is executed.
                    yield
            else:
                most = max(most[0], self._keys_count), max(most[1], self._size_bytes)
        self._keys_count, self._size_bytes = most
        return self

    def _read(self, request: RangeRequest) -> Steps[Found]:
        needs_values = not request.keys_only or request.sort_target is SortTarget.VALUE
        found, count = yield from look_up_range(self._store, request)
        pairs = []
        for key, record in found:
            pairs.append((key, record))
            self._keys_count += 1
            self._size_bytes += len(key) + (len(record.value) if needs_values else 0)
            if self._keys_count > limits.TRANSACTION_KEYS_COUNT or self._size_bytes > limits.TRANSACTION_BYTES:
                raise EtcdError(*READS_TOO_MUCH)
            if len(pairs) % STEP_RECORDS_COUNT == 0:
                yield
        return iter(pairs), count


#: A lease id that no lease ever has; it replaces negative ids in puts. The store rejects a transaction that contains a put with
#: this id, but only if it executes the branch with that put.
NO_LEASE: Final = 2**63 - 1


def _with_failing_branches(
    unavailable: Mapping[int, tuple[int, str]], request: TxnRequest, transaction: Transaction
) -> Transaction:
    """Return a copy of `transaction` that the store rejects if it executes a branch with a failed read.

    `unavailable` maps the id() of each failed RangeRequest to its error. A branch that contains such a read is replaced by a put
    with a nonexistent lease, whose id encodes the error (see `FAILING_LEASES`).
    """

    def branch(asked: Sequence[RequestOp], operations: Sequence[Operation]) -> Iterator[Operation]:
        for each in asked:
            if id(each.request_range) in unavailable:
                # Use the empty key, which no client can write, so that this put cannot collide with a put of the client.
                yield Put(b"", b"", FAILING_LEASES[unavailable[id(each.request_range)]])
                return
        for each, operation in zip(asked, operations, strict=True):
            nested = each.request_txn
            yield operation if nested is None else _with_failing_branches(unavailable, nested, cast(Transaction, operation))

    then, otherwise = branch(request.success, transaction.then), branch(request.failure, transaction.otherwise)
    return Transaction(transaction.compare, tuple(then), tuple(otherwise))


class _Revisions:
    """Computes the store revision to report for each operation of an executed transaction.

    Operations before the first write get the revision from before the transaction. The first write and all operations after it
    get the transaction's revision.
    """

    def __init__(self, transacted: Transacted) -> None:
        self._last = transacted.revision
        self._has_written = False
        self._writes = any(map(_writes, _flattened(transacted.results)))

    def after(self, result: OperationDone) -> int:
        """Return the store revision after the operation with this result. Call this once for each operation, in order."""
        self._has_written = self._has_written or _writes(result)
        return self._last if self._has_written or not self._writes else self._last - 1


def _writes(result: OperationDone) -> bool:
    return isinstance(result, PutDone) or (isinstance(result, DeleteDone) and result.deleted_count > 0)


def _flattened(results: Sequence[OperationDone]) -> Iterator[OperationDone]:
    for result in results:
        if isinstance(result, TransactionDone):
            yield from _flattened(result.results)
        else:
            yield result
