"""Counts the bytecodes that each module executes in this process."""

import os
import sys
from collections import Counter
from collections.abc import Callable
from types import FrameType
from typing import Any

_OWN_FOLDER = os.path.dirname(__file__)


class Tracer:
    """Counts the bytecodes of all threads that call `trace_thread`. The code of this benchmark is not counted."""

    def __init__(self) -> None:
        self._is_paused = False
        self._at_start: Counter[str] | None = None
        self._trace_functions: dict[str, Callable[..., Any]] = {}
        self._readers: dict[str, Callable[[], int]] = {}

    def start(self) -> None:
        """Start counting from zero, in the current thread."""
        self._at_start = self._totals()
        self.trace_thread()

    def trace_thread(self) -> None:
        """Count the current thread, too. Do nothing before `start`, because tracing would slow down the start of a process."""
        if self._at_start is not None:
            sys.settrace(self._on_call)

    def counts(self) -> Counter[str]:
        """Return the number of bytecodes of each module since `start`."""
        assert self._at_start is not None
        return self._totals() - self._at_start

    def uncounted[T](self, function: Callable[..., T], *arguments: object) -> T:
        """Call a function of the benchmark without counting the library code that the function uses."""
        self._is_paused = True
        try:
            return function(*arguments)
        finally:
            self._is_paused = False

    def _totals(self) -> Counter[str]:
        return Counter({module: read() for module, read in self._readers.items()})

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> Callable[..., Any] | None:
        if self._is_paused or frame.f_code.co_filename.startswith(_OWN_FOLDER):
            return None
        # Unlike the path of a module, its name is the same in each installation.
        module = frame.f_globals.get("__name__", "generated code")
        if module not in self._trace_functions:
            self._add(module)
        frame.f_trace = self._trace_functions[module]
        frame.f_trace_lines = False
        frame.f_trace_opcodes = True
        return frame.f_trace

    def _add(self, module: str) -> None:
        """Create the trace function of a module. It runs for each bytecode, so it counts in a variable, which is fastest."""
        count = 0

        def on_event(_frame: FrameType, event: str, _argument: object) -> Callable[..., Any]:
            nonlocal count
            if event == "opcode":
                count += 1
            return on_event

        self._trace_functions[module] = on_event
        self._readers[module] = lambda: count
