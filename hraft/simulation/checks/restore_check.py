"""Checks that an application's state machine survives a restart from a snapshot, which few tests are long enough to cause."""

import gc
import warnings
from collections.abc import Callable, Iterable, Sequence
from itertools import zip_longest
from traceback import extract_tb

from hraft.node.captures import MANUAL, uses_yield
from hraft.node.interface import StateMachine
from hraft.raft.types import Entry, EntryKind

#: The most snapshots that one check restores. They are spread evenly over the commands.
_RESTORES_COUNT = 20
#: How much of a line is shown before and after a difference.
_CONTEXT_BYTES = 40


def restore_problem(make_state_machine: Callable[[], StateMachine], entries: Sequence[Entry]) -> str | None:
    """Describe how a restored state machine fails or differs, or return None. This never makes a test fail."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        try:
            return _replay(make_state_machine, entries)
        except KeyboardInterrupt:
            raise
        except BaseException as error:  # A stub may call `pytest.fail`, whose exception is no `Exception`.
            frame = extract_tb(error.__traceback__)[-1]
            return f"{frame.name} ({frame.filename}:{frame.lineno}) raised {type(error).__name__}: {error}".removesuffix(": ")
        finally:
            gc.collect()  # The discarded state machines may emit a ResourceWarning, which must not reach a later test.


def _replay(make_state_machine: Callable[[], StateMachine], entries: Sequence[Entry]) -> str | None:
    """Apply the log to an original state machine, and to a copy that is regularly restored from the original's snapshot."""
    indexes = [entry.index for entry in entries if entry.kind is EntryKind.COMMAND]
    restore_indexes = indexes[::-1][:: 1 + len(indexes) // _RESTORES_COUNT]
    original, copy = make_state_machine(), make_state_machine()
    level = 0
    # The lines of the previous snapshot, and an iterator over the same state that is read only after further commands.
    lines: list[bytes] = []
    unread: Iterable[bytes] | None = None
    for entry in entries:
        if entry.configuration is not None:
            level = entry.configuration.feature_level
            _use_feature_level(level, original, copy)
        if entry.kind is EntryKind.COMMAND:
            expected, found = original.apply(entry.index, entry.command), copy.apply(entry.index, entry.command)
            if found != expected:
                return f"after `restored`, the command {entry.command!r:.80} returns {found!r:.80} instead of {expected!r:.80}"
        if entry.index not in restore_indexes:
            continue
        if unread is not None and (difference := _late_difference(unread, lines)):
            return (
                f"later commands change the result of `snapshot`: {difference}; return a list, use `yield`, or copy each value "
                f"that `apply` changes: {MANUAL}"
            )
        result = original.snapshot()
        lines = list(result)
        for line in lines:
            if isinstance(line, str) or ord("\n") in line:
                return f"each line of `snapshot` must be bytes without a newline, but one is {line!r:.80}"
        if difference := first_difference(_state(copy), _state(original)):
            return f"after `restored` and further commands, the state differs: {difference}"
        copy = make_state_machine().restored(map(bytes, lines))
        if copy is None:
            return "`restored` returns None instead of a new state machine"
        _use_feature_level(level, copy)
        if difference := first_difference(_state(copy), _state(original)):
            if sorted(_state(copy)) == sorted(_state(original)):
                return "`restored` changes the order of the lines; if `apply` ignores that order, sort them in `canonical_lines`"
            return f"`restored` returns a different state: {difference}"
        is_read_in_thread = not isinstance(result, list | tuple) and not uses_yield(original)
        unread = original.snapshot() if is_read_in_thread else None
    return None


def _late_difference(unread: Iterable[bytes], expected: Sequence[bytes]) -> str | None:
    try:
        return first_difference(list(unread), expected)
    except Exception as error:  # For example, "dictionary changed size during iteration".
        return f"reading it raises {error!r}"


def _use_feature_level(level: int, *state_machines: StateMachine) -> None:
    for state_machine in state_machines:
        if use_feature_level := getattr(state_machine, "use_feature_level", None):
            use_feature_level(level)


def _state(state_machine: StateMachine) -> list[bytes]:
    lines = getattr(state_machine, "canonical_lines", None) or state_machine.snapshot
    return list(lines())


def first_difference(found: Sequence[bytes], expected: Sequence[bytes]) -> str | None:
    """Describe the first difference between the lines of two states, or return None if they are equal."""
    for number, (line, other) in enumerate(zip_longest(found, expected), 1):
        if line == other:
            continue
        if isinstance(line, bytes) and isinstance(other, bytes):
            offset = next(offset for offset, (left, right) in enumerate(zip_longest(line, other)) if left != right)
            shown = slice(max(0, offset - _CONTEXT_BYTES), offset + _CONTEXT_BYTES)
            return f"line {number} has {line[shown]!r} instead of {other[shown]!r}"
        return f"line {number} is {line!r:.80} instead of {other!r:.80}"
    return None
