"""The results of commands, and their JSON encoding. It is used in snapshots and between nodes."""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

from hraft.errors import BadMessage, CommandRefused, HraftError, Rejected
from hraft.kv.records import KeyValue, Record


class Written(msgspec.Struct, tag_field="result", tag="written", frozen=True, gc=False, omit_defaults=True):
    """The command was applied. `revision` is the revision after it. `changed_count` is 0 if it deleted a missing key.

    After a Set, `create_revision` and `version` are those of the key.
    """

    revision: int
    changed_count: int
    create_revision: int = 0
    version: int = 0


class Refused(msgspec.Struct, tag_field="result", tag="refused", frozen=True, gc=False):
    """This version of the store does not support the command. Nothing was changed."""

    reason: str

    def error(self) -> HraftError:
        """Return the exception for the client."""
        return CommandRefused(f"the leader rejected the command: {self.reason}")


_REJECTIONS: Final = {kind.code: kind for kind in Rejected.__subclasses__()}


class NotDone(msgspec.Struct, tag_field="result", tag="not_done", frozen=True, gc=False):
    """The command was rejected, and nothing was changed. `code` is the one of a subclass of `hraft.errors.Rejected`.

    `detail` is a message for users. Sessions store it, so it is part of the replicated state. Do not change the messages without
    a new version of the store.
    """

    code: str
    detail: str

    def error(self) -> HraftError:
        """Return the exception for the client."""
        kind = _REJECTIONS.get(self.code)
        if kind and self.detail.endswith("delete them in parts"):  # The text in the store cannot change.
            return kind(f"{self.detail} with `hraft del --prefix PREFIX --in-parts`, which is not atomic")
        return kind(self.detail) if kind else CommandRefused(f"the leader rejected the command: {self.detail} ({self.code})")


class PutDone(msgspec.Struct, tag_field="op", tag="put", frozen=True):
    """The new record of the key, with its value only after an increment. `previous` is set if requested and the key existed."""

    record: Record
    previous: KeyValue | None = None


class DeleteDone(msgspec.Struct, tag_field="op", tag="delete", frozen=True):
    """The number of deleted keys. `previous` contains them if it was requested."""

    deleted_count: int
    previous: tuple[KeyValue, ...] = ()


class GetDone(msgspec.Struct, tag_field="op", tag="get", frozen=True):
    """The first keys of a range in order, and the number of keys in the range. If only keys were requested, values are empty."""

    pairs: tuple[KeyValue, ...]
    count: int


class TransactionDone(msgspec.Struct, tag_field="op", tag="txn", frozen=True):
    """The result of a nested transaction, as in Transacted."""

    succeeded: bool
    results: tuple[OperationDone, ...]


OperationDone: TypeAlias = PutDone | DeleteDone | GetDone | TransactionDone


class Transacted(msgspec.Struct, tag_field="result", tag="transacted", frozen=True):
    """The result of a transaction.

    `succeeded` is true if all comparisons were true. `revision` is the revision after the transaction. `results` are those of
    the operations that were executed.
    """

    succeeded: bool
    revision: int
    results: tuple[OperationDone, ...]


class LeaseGranted(msgspec.Struct, tag_field="result", tag="lease_granted", frozen=True, gc=False):
    """A lease was created or renewed."""

    lease: int
    ttl_seconds: int


class LeaseEnded(msgspec.Struct, tag_field="result", tag="lease_ended", frozen=True, gc=False, omit_defaults=True):
    """Leases have ended. `remaining_count` is the number of keys of ended leases that still have to be deleted."""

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
    """Decode the result of `encode_result`. Raises BadMessage."""
    try:
        return _decoder.decode(data)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise BadMessage(f"this is not the result of a command: {error}: {data[:80]!r}") from error


def decode_result_or_json(data: bytes) -> object:
    """Decode the result of a store, whose subclasses may also return other JSON values. Raises ValueError."""
    try:
        return decode_result(data)
    except BadMessage:
        return msgspec.json.decode(data)


def result_of(value: object) -> Result:
    """Return the result of a proposal, which is a Result from this node or JSON from another one. Raises BadMessage."""
    if isinstance(value, Result):
        return value
    if isinstance(value, bytes):
        return decode_result(value)
    try:
        result: Result = msgspec.convert(value, Result)
    except msgspec.ValidationError as error:
        raise BadMessage(f"this is not the result of a command: {error}: {str(value)[:80]}") from error
    return result
