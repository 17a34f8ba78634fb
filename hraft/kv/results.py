"""The results of commands, and their JSON encoding, which is used in snapshots and in messages between nodes."""

from typing import Final, TypeAlias

import msgspec

from hraft.errors import BadMessage, CommandRefused, HraftError, ProposalDropped, Rejected, RequestFailed
from hraft.kv.records import KeyValue, Record


class Written(msgspec.Struct, tag_field="result", tag="written", frozen=True, gc=False, omit_defaults=True):
    """The result of a command that was applied.

    `revision` is the store's revision after the command. `changed_count` is the number of changed keys, for example 0 after
    deleting a missing key.

    After a `Set`, `create_revision` and `version` describe the key that was set.
    """

    revision: int
    changed_count: int
    create_revision: int = 0
    version: int = 0


class Refused(msgspec.Struct, tag_field="result", tag="refused", frozen=True, gc=False):
    """The result of an unsupported command. Nothing was changed.

    `KeyValueStore.apply` does not return this result. It raises FormatUnknown for such a command.
    """

    reason: str

    def error(self) -> HraftError:
        """Return the exception for the client."""
        return CommandRefused(f"the leader rejected the command: {self.reason}")


_REJECTIONS: Final[dict[str, type[RequestFailed]]] = {kind.code: kind for kind in Rejected.__subclasses__()}
_REJECTIONS[ProposalDropped.code] = ProposalDropped


class NotDone(msgspec.Struct, tag_field="result", tag="not_done", frozen=True, gc=False):
    """The result of a command that was rejected. Nothing was changed.

    `code` is the error code of a subclass of `hraft.errors.Rejected`, or that of ProposalDropped if the client should retry.

    `detail` is a message for users. Sessions store results, so the message is part of the replicated state. Do not change these
    messages without a new version of the store.
    """

    code: str
    detail: str

    def error(self) -> HraftError:
        """Return the exception for the client."""
        kind = _REJECTIONS.get(self.code)
        # The hint is appended here, because the stored `detail` is replicated state and must not change.
        if kind and self.detail.endswith("delete them in parts"):
            return kind(f"{self.detail} with `hraft del --prefix PREFIX --in-parts`, which is not atomic")
        return kind(self.detail) if kind else CommandRefused(f"the leader rejected the command: {self.detail} ({self.code})")


class PutDone(msgspec.Struct, tag_field="op", tag="put", frozen=True):
    """The result of a put or an increment.

    `record` is the key's new record. It contains the value only after an increment. `previous` is the old record, if the client
    requested it and the key existed.
    """

    record: Record
    previous: KeyValue | None = None


class DeleteDone(msgspec.Struct, tag_field="op", tag="delete", frozen=True):
    """The result of a deletion. `previous` contains the deleted keys and their records if the client requested them."""

    deleted_count: int
    previous: tuple[KeyValue, ...] = ()


class GetDone(msgspec.Struct, tag_field="op", tag="get", frozen=True):
    """The result of a range read.

    `pairs` contains the keys in order, up to the limit of the read. Their values are empty if the client requested only keys.
    `count` is the number of keys in the whole range.
    """

    pairs: tuple[KeyValue, ...]
    count: int


class TransactionDone(msgspec.Struct, tag_field="op", tag="txn", frozen=True):
    """The result of a nested transaction. The fields have the same meaning as in `Transacted`."""

    succeeded: bool
    results: tuple[OperationDone, ...]


OperationDone: TypeAlias = PutDone | DeleteDone | GetDone | TransactionDone


class Transacted(msgspec.Struct, tag_field="result", tag="transacted", frozen=True):
    """The result of a transaction.

    `succeeded` is true if all comparisons were true. `revision` is the store's revision after the transaction. `results` contains
    one result for each operation that was executed.
    """

    succeeded: bool
    revision: int
    results: tuple[OperationDone, ...]


class LeaseGranted(msgspec.Struct, tag_field="result", tag="lease_granted", frozen=True, gc=False):
    """A lease was created or renewed."""

    lease: int
    ttl_seconds: int


class LeaseEnded(msgspec.Struct, tag_field="result", tag="lease_ended", frozen=True, gc=False, omit_defaults=True):
    """The result of ending leases. `remaining_count` is the number of keys of ended leases that still await deletion."""

    revision: int
    deleted_count: int
    remaining_count: int = 0


class SessionOpened(msgspec.Struct, tag_field="result", tag="session_opened", frozen=True, gc=False):
    """A client session was opened."""

    client: int


class SessionClosed(msgspec.Struct, tag_field="result", tag="session_closed", frozen=True, gc=False):
    """A client session was closed."""


Result: TypeAlias = Written | Refused | NotDone | Transacted | LeaseGranted | LeaseEnded | SessionOpened | SessionClosed

_decoder: msgspec.json.Decoder[Result] = msgspec.json.Decoder(Result)
_encoder = msgspec.json.Encoder()


def encode_result(result: Result) -> bytes:
    """Return the result as one line of JSON without the newline. Bytes are encoded as base64."""
    return _encoder.encode(result)


def decode_result(data: bytes) -> Result:
    """Decode the bytes that `encode_result` returned. Raise BadMessage if they are not a valid result."""
    try:
        return _decoder.decode(data)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise BadMessage(f"this is not the result of a command: {error}: {data[:80]!r}") from error


def decode_result_or_json(data: bytes) -> object:
    """Decode `data` as a `Result` if possible, and otherwise as plain JSON. Raise ValueError if it is not JSON.

    The fallback is needed because subclasses of the store may return other JSON values from `apply`.
    """
    try:
        return decode_result(data)
    except BadMessage:
        return msgspec.json.decode(data)


def result_of(value: object) -> Result:
    """Convert the outcome of a proposed command to a `Result`. Raise BadMessage if that is not possible.

    `value` is already a `Result` if it comes from this node. If it comes from another node, it is encoded or decoded JSON.
    """
    if isinstance(value, Result):
        return value
    if isinstance(value, bytes):
        return decode_result(value)
    try:
        result: Result = msgspec.convert(value, Result)
    except msgspec.ValidationError as error:
        raise BadMessage(f"this is not the result of a command: {error}: {str(value)[:80]}") from error
    return result
