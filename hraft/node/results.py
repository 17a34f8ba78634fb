"""Delivers the result of a forwarded command to the follower whose client is waiting for it.

Usually the leader sends the result as JSON. The leader sends only the index of the entry if JSON would change the result, or if
the result is too large for the connection at the moment. The follower applies the same entry, so it can then take the result from
its own state machine.
"""

from collections import OrderedDict
from collections.abc import Callable
from copy import deepcopy
from typing import Any

import msgspec

from hraft.errors import BadMessage, OutcomeUnknown
from hraft.node.events import EventLog
from hraft.node.proposals import Applied
from hraft.peers.interface import ForwardedResult
from hraft.raft.types import Entry

#: The most results that a follower keeps while it waits for the leader's responses to forwarded commands. This is twice the
#: number of requests that it can have in flight.
KEPT_RESULTS_COUNT = 8192
#: `ResultCodec.check` encodes results only to warn if the encoding changes them. It stops after this many bytes in total.
CHECKED_BYTES = 256 * 1024


class ResultCodec:
    """Encodes state machine results for other nodes, and warns once if a result does not survive encoding and decoding."""

    def __init__(self, encode: Callable[[Any], bytes], decode: Callable[[bytes], Any], events: EventLog) -> None:
        self._encode = encode
        self._decode = decode
        self._events = events
        self._has_warned = False
        self._checked_bytes = 0

    def response(self, applied: Applied) -> ForwardedResult:
        """On the leader, build the response to a command that a follower has forwarded.

        A result that the encoding would change is left out. The follower then takes it from its own state machine.
        """
        data, is_exact = self._encoded(applied)
        return ForwardedResult(applied.index, data if is_exact else b"")

    def decode(self, response: ForwardedResult) -> Any:
        """On a follower, decode the result in the leader's response. Raises OutcomeUnknown if it cannot be decoded."""
        try:
            return self._decode(response.result)
        except (BadMessage, ValueError) as error:
            raise OutcomeUnknown(
                f"committed as entry {response.index}, but cannot decode the leader's response: {error}"
            ) from error

    def check(self, applied: Applied) -> Applied:
        """Warn if the encoding would change this result, even if it is not sent to another node. Return `applied` unchanged.

        This lets a developer see the warning when testing with a single node.
        """
        if not self._has_warned and self._checked_bytes < CHECKED_BYTES:
            self._checked_bytes += len(self._encoded(applied)[0])
        return applied

    def _encoded(self, applied: Applied) -> tuple[bytes, bool]:
        """Return (the encoded result, which is empty if encoding fails, whether decoding restores the result exactly)."""
        data = b""
        try:
            data = self._encode(applied.result)
            is_exact = _is_same(applied.result, self._decode(data))
        # Any error is possible: a result can be any object, and the application may supply its own codec functions.
        except Exception:
            is_exact = False
        if not is_exact and not self._has_warned:
            self._has_warned = True
            self._events.result_changed(applied.index, type(applied.result).__name__)
        return data, is_exact


def _is_same(result: Any, decoded: Any) -> bool:
    """Return whether two values are equal, with equal types: a `Counter` is not a `dict`, and an `IntEnum` is not an `int`."""
    kind = type(result)
    if kind is not type(decoded):
        return False
    if kind is dict:
        return _is_same([*result, *result.values()], [*decoded, *decoded.values()])
    if kind is list:
        return len(result) == len(decoded) and all(map(_is_same, result, decoded, strict=True))
    return bool(result == decoded)


def _kept(result: Any) -> Any:
    """Return a deep copy of a result, or the result itself if it is a frozen struct or cannot be copied.

    The copy is needed because a state machine may return its own mutable collections, which the next entry would change.
    """
    # Do not copy a frozen struct. This covers all results of the key-value store.
    if isinstance(result, msgspec.Struct) and result.__struct_config__.frozen:
        return result
    try:
        return deepcopy(result)
    except Exception:  # A result can be any object, including one that cannot be copied.
        return result


class OwnResults:
    """Keeps the results that a follower's own state machine has computed for the commands that the follower forwarded.

    They are needed when the leader responds with only the index of the entry. The follower may apply the entry before that
    response arrives, when it cannot yet tell which entry is its own. So it keeps the result of every entry whose command equals a
    forwarded command.
    """

    def __init__(self) -> None:
        #: For each forwarded command, the number of pending requests that contain it.
        self.commands: dict[bytes, int] = {}
        #: The pending requests by number, oldest first. Each value is (command, a log index that precedes the command's entry).
        self._requests: OrderedDict[int, tuple[bytes, int]] = OrderedDict()
        self._last_number = 0
        #: The kept results by log index, in ascending order.
        self._results: OrderedDict[int, Any] = OrderedDict()

    def __len__(self) -> int:
        return len(self._results)

    def expect(self, command: bytes, after_index: int) -> int:
        """Start keeping the results of entries with this command. Return a request number to pass to `forget`.

        `after_index` is a log index that precedes the command's entry. It must never decrease from one call to the next.
        """
        self._last_number += 1
        self._requests[self._last_number] = command, after_index
        self.commands[command] = self.commands.get(command, 0) + 1
        return self._last_number

    def applied(self, entry: Entry, result: Any) -> None:
        """Keep the result of an applied entry if a pending forwarded request has the same command."""
        if entry.command in self.commands:
            self._results[entry.index] = _kept(result)
            if len(self._results) > KEPT_RESULTS_COUNT:
                self._results.popitem(last=False)

    def take(self, index: int) -> Any:
        """Return the result of an applied entry. Raises OutcomeUnknown if this node has not computed it."""
        if index not in self._results:
            raise OutcomeUnknown(f"committed as entry {index}, but this node was too far behind the leader to compute the result")
        return self._results.pop(index)

    def forget(self, number: int) -> None:
        """Remove the request that `expect` has numbered, and drop the results that are too old for any remaining request."""
        command, _ = self._requests.pop(number)
        self.commands[command] -= 1
        if not self.commands[command]:
            del self.commands[command]
        if not self._requests:
            self._results.clear()
        while self._results and next(iter(self._results)) <= next(iter(self._requests.values()))[1]:
            self._results.popitem(last=False)
