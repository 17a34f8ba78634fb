"""How the result of a forwarded command reaches the follower whose client waits for it.

Usually the leader sends it as JSON. If JSON would change the result, or if it is too large for the connection at the moment, the
leader sends only the index of the entry. The follower applies the same entry, so it takes the result from its own state machine.
"""

from __future__ import annotations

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

#: Results that a follower keeps until the leader responds. This is twice the number of requests that it can have sent.
KEPT_RESULTS_COUNT = 8192
#: Results that are not sent are only checked for the warning, until they have had this size together.
CHECKED_BYTES = 256 * 1024


class ResultCodec:
    """Encodes results for other nodes, and warns about the first one that the encoding changes."""

    def __init__(self, encode: Callable[[Any], bytes], decode: Callable[[bytes], Any], events: EventLog) -> None:
        self._encode = encode
        self._decode = decode
        self._events = events
        self._has_warned = False
        self._checked_bytes = 0

    def response(self, applied: Applied, can_compute: bool | None) -> ForwardedResult:
        """(leader) Return the response to a forwarded command. Raises OutcomeUnknown if the follower cannot get the result."""
        data, is_exact = self._encoded(applied)
        if can_compute and not is_exact:
            return ForwardedResult(applied.index, b"")
        if data is None:
            raise OutcomeUnknown(f"committed as entry {applied.index}, but JSON cannot encode its result; upgrade this node")
        return ForwardedResult(applied.index, data)

    def decode(self, response: ForwardedResult) -> Any:
        """(follower) Return the result in a response. Raises OutcomeUnknown."""
        try:
            return self._decode(response.result)
        except (BadMessage, ValueError) as error:
            raise OutcomeUnknown(
                f"committed as entry {response.index}, but cannot decode the leader's response: {error}"
            ) from error

    def check(self, applied: Applied) -> Applied:
        """Warn also about a result that is not sent, so that a developer sees the warning with a single node."""
        if not self._has_warned and self._checked_bytes < CHECKED_BYTES:
            self._checked_bytes += len(self._encoded(applied)[0] or b"")
        return applied

    def _encoded(self, applied: Applied) -> tuple[bytes | None, bool]:
        """Return the encoded result, None if there is no encoding, and whether decoding gives the same result."""
        data = None
        try:
            data = self._encode(applied.result)
            is_exact = _is_same(applied.result, self._decode(data))
        except Exception:  # A result can be any object, and the functions can be those of an application.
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
        return len(result) == len(decoded) and all(map(_is_same, result, decoded))
    return bool(result == decoded)


def _kept(result: Any) -> Any:
    """Return a result as it is now. A state machine may return its own collections, which the next entry changes."""
    if isinstance(result, msgspec.Struct) and result.__struct_config__.frozen:  # Such as all results of the store.
        return result
    try:
        return deepcopy(result)
    except Exception:  # A result can be any object.
        return result


class OwnResults:
    """(follower) The results that this node has computed for the commands that it has forwarded.

    It may apply an entry before the leader has sent its index. So it keeps the result of each entry with an equal command.
    """

    def __init__(self) -> None:
        #: The forwarded commands, each with the number of requests that contain it.
        self.commands: dict[bytes, int] = {}
        #: For each request, the oldest first: its command, and an index that is before its entry.
        self._requests: OrderedDict[int, tuple[bytes, int]] = OrderedDict()
        self._last_number = 0
        #: By index, in the order of the log.
        self._results: OrderedDict[int, Any] = OrderedDict()

    def __len__(self) -> int:
        return len(self._results)

    def expect(self, command: bytes, after_index: int) -> int:
        """Keep the results of a command from now on. Return the number for `forget`. `after_index` must never decrease."""
        self._last_number += 1
        self._requests[self._last_number] = command, after_index
        self.commands[command] = self.commands.get(command, 0) + 1
        return self._last_number

    def applied(self, entry: Entry, result: Any) -> None:
        """Keep the result of an entry if its command is expected."""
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
        """End a request, and drop the results that are older than all remaining ones."""
        command, _ = self._requests.pop(number)
        self.commands[command] -= 1
        if not self.commands[command]:
            del self.commands[command]
        if not self._requests:
            self._results.clear()
        while self._results and next(iter(self._results)) <= next(iter(self._requests.values()))[1]:
            self._results.popitem(last=False)
