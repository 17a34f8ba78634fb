"""`hraft lock NAME -- COMMAND` without a cluster and without a process."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, NoReturn

import pytest

from hraft.cli import processes
from hraft.cli.locking import locks
from hraft.client.transactions import Fence
from tests.cli.cli_doubles import run
from tests.support.requirements import needs_posix


class HeldLock:
    """A lock that is free at once and is never lost."""

    lease = SimpleNamespace(ttl_seconds=15.0, remaining_seconds=15.0)
    fence = Fence(b"job/lock-1", 1)

    def new_scope(self, timeout_seconds):
        return None

    async def acquire(self, wait_seconds: float | None) -> Fence:
        return self.fence

    def on_lost(self, function: Callable[[], None]) -> None:
        pass

    async def release(self) -> None:
        pass


@needs_posix
def test_keys_belong_to_the_command_from_its_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """The command may print and be interrupted or stopped before the call that starts it has returned."""
    is_running: list[Callable[[], bool]] = []
    at_start: list[tuple[bool, bool]] = []

    def spawn(*_: Any, **__: Any) -> NoReturn:
        at_start.append((is_running[0](), signal.getsignal(signal.SIGTSTP) == signal.SIG_DFL))
        raise FileNotFoundError("no process in this test")

    monkeypatch.setattr(locks, "leave_terminal_signals_to_child", lambda asked, _: is_running.append(asked))
    monkeypatch.setattr(processes, "adopt_orphans", lambda: None)
    monkeypatch.setattr(os, "posix_spawnp", spawn)
    monkeypatch.setattr(locks, "Contender", lambda *_, **__: HeldLock())
    handlers = {number: signal.signal(number, signal.SIG_DFL) for number in (signal.SIGTSTP, signal.SIGTTIN)}
    try:
        run(SimpleNamespace(), "lock", "job", "--", "true")
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
    assert at_start == [(True, False)], "Ctrl-C is the command's, and Ctrl-Z does not stop hraft alone"
