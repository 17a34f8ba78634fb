"""A fuzz target, and the report of an error."""

import resource
import sys
import time
import tracemalloc
from collections.abc import Callable
from dataclasses import dataclass

#: CPU time, so that a busy machine causes no errors.
RUN_SECONDS = 1.0
RUN_BYTES = 64 * 1024 * 1024


class Broken(Exception):
    """An error was found. The message ends with the command that repeats it."""


@dataclass(frozen=True, slots=True)
class Target:
    """`run` accepts arbitrary bytes, and raises an exception for an error in hraft. `samples` are valid inputs."""

    name: str
    fed: str
    run: Callable[[bytes], None]
    samples: Callable[[], list[bytes]]

    def check(self, data: bytes) -> float:
        """Run once and return the seconds. Raises Broken. If tracemalloc is active, the memory is measured as well."""
        is_traced = tracemalloc.is_tracing()
        if is_traced:
            tracemalloc.reset_peak()
        before = tracemalloc.get_traced_memory()[0] if is_traced else _peak_bytes()
        begun = time.process_time()
        try:
            self.run(data)
        except Exception as error:
            raise self._broken(data, f"{type(error).__name__}: {error}") from error
        seconds = time.process_time() - begun
        grown = (tracemalloc.get_traced_memory()[1] if is_traced else _peak_bytes()) - before
        if seconds > RUN_SECONDS:
            raise self._broken(data, f"took {seconds:.2f} s of processor time, and may take {RUN_SECONDS:g}")
        if grown > RUN_BYTES:
            raise self._broken(data, f"took {grown >> 20} MiB, and may take {RUN_BYTES >> 20}")
        return seconds

    def _broken(self, data: bytes, reason: str) -> Broken:
        command = f"python -m tests.release.fuzz --target {self.name} --input {data.hex() or '-'}"
        return Broken(f"{self.name}: {reason:.2000}\n{command}")


def expect(holds: object, promise: str) -> None:
    """Raise AssertionError, even if Python runs without assertions."""
    if not holds:
        raise AssertionError(promise)


def same(expected: object, actual: object, what: str) -> None:
    """Raise AssertionError unless both values are equal."""
    if expected != actual:
        raise AssertionError(f"{what}: expected {expected!r:.500}, got {actual!r:.500}")


def _peak_bytes() -> int:
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak if sys.platform == "darwin" else peak * 1024
