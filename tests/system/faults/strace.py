"""Inject faults into the system calls of a real node with strace.

`when` selects the calls of each thread, counted from the start of strace. A node writes its log in a single thread.
"""

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType

from tests.support.processes import Node, wait_until

EIO = "error=EIO"
ENOSPC = "error=ENOSPC"
KILL = "signal=KILL"
#: The system calls that change a data directory.
DISK_CALLS = "openat,?rename,?renameat,?renameat2,?unlink,?unlinkat,?mkdir,?mkdirat,fsync,fdatasync,pwrite64,ftruncate"


def delay(seconds: float) -> str:
    """A delay of a system call that then succeeds."""
    return f"delay_enter={round(seconds * 1_000_000)}"


@dataclass(frozen=True)
class Injection:
    """`when` has the format of strace: `3` for the third call, `3..5` for a range, `1+` for all calls."""

    call: str
    fault: str
    when: str = "1+"

    def options(self) -> list[str]:
        """Trace the call, because strace injects faults only into traced calls."""
        return ["-e", f"trace={self.call}", "-e", f"inject={self.call}:{self.fault}:when={self.when}"]

    def __str__(self) -> str:
        return f"{self.fault} at {self.call} {self.when}"


class Strace:
    """Attach strace to a running node, from `with` to its end. Delayed calls then continue immediately."""

    def __init__(self, node: Node, injection: Injection) -> None:
        assert node.process is not None
        self._node = node
        self._pid = node.process.pid
        self._output = node.log_path.with_suffix(".strace")
        self._is_survived = injection.fault == ENOSPC
        self._command = ["strace", "-qq", "-f", "-p", str(self._pid), "-o", str(self._output), *injection.options()]
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Strace:
        self._process = subprocess.Popen(self._command, stdin=subprocess.DEVNULL)
        wait_until(lambda: self._is_traced() or not self._node.is_running(), f"strace holds all threads of {self._node.name}")
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        assert self._process is not None
        # strace replaces a call by an invalid one, and then sets the error. If it detaches in between, the node gets ENOSYS.
        pauses = self._is_survived and self._node.is_running()
        try:
            if pauses:
                self._signal(signal.SIGSTOP)
                wait_until(lambda: self._is_paused() or not self._node.is_running(), f"{self._node.name} is paused")
        finally:
            self._process.terminate()
            self._process.wait()
            if pauses:
                self._signal(signal.SIGCONT)

    def _signal(self, number: int) -> None:
        with suppress(ProcessLookupError):
            os.kill(self._pid, number)

    def _is_paused(self) -> bool:
        paused = re.findall(r"^(\d+) +--- stopped by SIGSTOP", self._output.read_text("utf-8", "replace"), re.MULTILINE)
        return {path.name for path in Path(f"/proc/{self._pid}/task").glob("*")} <= set(paused)

    def _is_traced(self) -> bool:
        for path in Path(f"/proc/{self._pid}/task").glob("*/status"):
            with suppress(OSError):  # a thread that has ended meanwhile, or all of them: the fault strikes at once
                if re.search(r"^TracerPid:\t0$", path.read_text(), re.MULTILINE):
                    return False
        return True


def started_under(injection: Injection) -> tuple[str, ...]:
    """Return the command prefix that starts a node under strace. The node remains a child of the test (-D).

    It does not use --seccomp-bpf, with which strace injects no signals.
    """
    return ("strace", "-D", "-qq", "-f", "-o", os.devnull, *injection.options())


def recorded_into(path: Path) -> tuple[str, ...]:
    """Return the command prefix that records the disk operations of a node."""
    return ("strace", "-D", "-qq", "--seccomp-bpf", "-f", "-y", "-s", "0", "-o", str(path), "-e", f"trace={DISK_CALLS}")


@dataclass(frozen=True)
class Call:
    """A recorded successful call. `paths` are the paths in its arguments, including those of file descriptors."""

    name: str
    paths: tuple[str, ...]
    text: str


_LINE = re.compile(r"(\d+) +(?:<\.\.\. (\w+) resumed>)?(.*)")
_CALL = re.compile(r"(\w+)\((.*)\) += (-?\d+)")
_PATH = re.compile(r'"(/[^"]*)"|\d+<(/[^>]*)>')


def recorded_calls(path: Path) -> Iterator[Call]:
    """Return the recorded calls of all threads in the order in which they ended."""
    begun: dict[str, str] = {}
    for line in path.read_text("utf-8", "replace").splitlines():
        parts = _LINE.fullmatch(line)
        if parts is None:
            continue
        pid, resumed, text = parts.groups()
        if resumed is not None:
            text = begun.pop(pid, "") + text
        elif text.endswith("<unfinished ...>"):
            begun[pid] = text.removesuffix("<unfinished ...>").rstrip()
            continue
        call = _CALL.match(text)
        if call is not None and int(call[3]) >= 0:
            paths = tuple(dict.fromkeys(one or other for one, other in _PATH.findall(call[2])))
            yield Call(call[1], paths, text)
