"""Detects the end of a `with` statement even if an exception of a signal handler prevents its `__exit__` from doing anything.

No `try` can cover the last step of `__enter__`, or the first step of `__exit__`. But the statement looks up `__exit__` before it
calls `__enter__`, and keeps the bound method until it ends. So the statement has ended when that method is freed.

Other code, such as `ExitStack`, can make the same two steps, and then drop the method while the program still needs its lock.
So a block only ends with the method if the bytecode proves that a `with` statement has made both steps. In every other case,
only a call of `__exit__` ends the block.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from dis import opname
from functools import partial
from threading import local
from types import FrameType
from typing import Any, TypeVar, cast
from weakref import ref

F = TypeVar("F", bound=Callable[..., None])

#: For each version of CPython: the instruction with which a `with` statement looks up `__exit__`, and the distance in bytes from
#: there to the instruction that calls `__enter__`. Before you add a version, check that the statement keeps the bound method
#: until it ends. `tests/client/drivers/test_blocks.py` and `tests/long/test_each_line.py` must pass with that version.
_WITH_INSTRUCTIONS = {
    (3, 10): ("SETUP_WITH", 0),
    (3, 11): ("BEFORE_WITH", 0),
    (3, 12): ("BEFORE_WITH", 0),
    (3, 13): ("BEFORE_WITH", 0),
    (3, 14): ("LOAD_SPECIAL", 8),
    (3, 15): ("LOAD_SPECIAL", 8),
}
_INSTRUCTION_SIZE_BYTES = 2


class _Block:
    """An object that is freed when its `with` statement has ended."""


#: The block of each bound `__exit__`. The garbage collector clears weak references to garbage before it closes a generator that
#: is part of that garbage. This second reference keeps a block out of the garbage, so that the block lasts until the generator
#: has left its `with` statement.
_blocks: dict[ref[Any], _Block] = {}
#: The statement of each thread that has looked up `__exit__`, and is about to call `__enter__`.
_latest = local()


def _offset_of_enter(frame: FrameType) -> int | None:
    """Return the offset at which the frame will call `__enter__`, or None unless it is known to begin a `with` statement."""
    version = sys.version_info[:2]
    if sys.implementation.name != "cpython" or version not in _WITH_INSTRUCTIONS:
        return None
    instruction, distance_bytes = _WITH_INSTRUCTIONS[version]
    code = frame.f_code.co_code
    offset = frame.f_lasti
    while opname[code[offset]] == "EXTENDED_ARG":  # Python 3.10 reports the offset of this prefix for a long statement.
        offset += _INSTRUCTION_SIZE_BYTES
    if opname[code[offset]] != instruction:
        return None
    return frame.f_lasti + distance_bytes


class _Exit:
    def __init__(self, method: Callable[..., None]) -> None:
        self._method = method

    def __get__(self, manager: object, kind: type | None = None) -> Callable[..., None]:
        if manager is None:
            return self._method
        bound = partial(self._method, manager)
        caller = sys._getframe().f_back
        if caller is not None and (offset := _offset_of_enter(caller)) is not None:
            block = vars(bound)["block"] = _Block()
            # The callback is not written in Python, because it would swallow the exception of a signal handler.
            _blocks[ref(bound, _blocks.pop)] = block
            _latest.statement = (id(manager), id(caller), offset), ref(block)
        return bound


def owning_block(method: F) -> F:
    """Decorate an `__exit__`, so that `__enter__` can call `block_of`."""
    return cast(F, _Exit(method))


def block_of(manager: object) -> object:
    """Return an object that lives as long as the block that is being entered. Call this directly in `__enter__`.

    Never keep the result in a variable, because tracebacks keep variables alive.

    Unless a `with` statement has provably called `__enter__`, the result is the class of the manager, which is never freed.
    """
    expected_call, block = vars(_latest).pop("statement", (None, None))
    caller = sys._getframe(1).f_back
    if caller is not None and expected_call == (id(manager), id(caller), caller.f_lasti):
        return block() or type(manager)
    return type(manager)
