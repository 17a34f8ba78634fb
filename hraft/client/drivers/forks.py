"""Keeps a fork from copying the work of a client's thread half done, and the exit from ending it in the middle.

A child has only the thread that has forked. What another one was doing stays as it was: a module is half imported, or a lock of
the C library, of OpenSSL or of stderr is held for ever. So what can be foreseen is done before the first thread starts, and a
fork waits for the rest. This module has no lock, because a child would inherit that, too.

At its exit, Python ends the threads wherever they are. Compiled code, such as that of pydantic, then crashes the process.
"""

from __future__ import annotations

import _thread
import atexit
import os
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import cache
from importlib import import_module
from time import monotonic, sleep

#: How long a fork waits for a look-up or a handshake. One that takes longer waits for the network, and holds no lock.
NETWORK_SECONDS = 1.0
#: How long it waits for other work, which may include code of the program, and for all work together.
_WORK_SECONDS = 10.0
#: How long the exit waits for a callback of the program, which may never return.
_CALLBACK_SECONDS = 2.0
_LOOK_SECONDS = 0.001
#: No thread has this identifier.
_NO_THREAD = 0
#: For the log, and what it imports when it first formats a traceback.
_MODULES = ["logging", "ast", "tokenize", "unicodedata"]
if sys.version_info >= (3, 13):
    _MODULES.append("_suggestions")
if sys.version_info >= (3, 15):
    _MODULES.append("_colorize")

#: The thread of each piece of work, when it began, and how long a fork waits for it.
_work: dict[object, tuple[int, float, float]] = {}
_forking_threads: set[int] = set()
#: The thread that ends the interpreter. From then on, no other one begins any work.
_exiting_threads: set[int] = set()


@cache
def prepare_for_threads() -> None:
    """Import what background threads need. uWSGI forks without the hooks of Python, so it would not wait for them."""
    for name in _MODULES:
        import_module(name)
    # The latest hook runs first. That of `logging` takes a lock which the awaited work may need.
    _register_hooks()


@contextmanager
def delaying_forks(longest_seconds: float = _WORK_SECONDS) -> Iterator[None]:
    """Let a fork in another thread wait for the end of the block, but not longer than this after the beginning of either."""
    piece, thread = object(), threading.get_ident()
    try:
        # Each side announces itself before it looks for the other one, so at least one of them notices.
        _work[piece] = thread, monotonic(), longest_seconds
        while (_forking_threads or _exiting_threads) and _must_wait(thread, longest_seconds):
            _work.pop(piece, None)
            sleep(_LOOK_SECONDS)
            _work[piece] = thread, monotonic(), longest_seconds
        yield
    finally:
        _work.pop(piece, None)


def delaying_exit() -> AbstractContextManager[None]:
    """Let the exit wait for the end of the block, but no fork."""
    return delaying_forks(0.0)


def start_before_exit(work: Callable[[], None]) -> None:
    """Start a bare thread, and let the exit wait for its first instruction. Raises RuntimeError if there is no thread.

    Before Python 3.11.6, a thread that begins to run after the exit reads freed memory (CPython's gh-108987).
    """
    piece = object()

    def begin() -> None:
        _work.pop(piece, None)
        work()

    with delaying_exit():
        try:
            _work[piece] = _NO_THREAD, monotonic(), 0.0
            _thread.start_new_thread(begin, ())
        except BaseException:
            _work.pop(piece, None)
            raise


def _must_wait(thread: int, longest_seconds: float) -> bool:
    if _exiting_threads:  # Work within other work goes on, because the exit waits for the outer one.
        return thread not in _exiting_threads and [each for each, _, _ in _work.copy().values()].count(thread) == 1
    return longest_seconds > 0 and thread not in _forking_threads


class _Exit:
    """Waits after all hooks of `atexit`, when Python lets go of them. Hooks of the program may still need the threads."""

    _is_due = False

    def announce(self) -> None:
        self._is_due = True

    def __del__(self) -> None:
        if self._is_due:
            own, began_at = threading.get_ident(), monotonic()
            _exiting_threads.add(own)
            while any(
                thread != own and monotonic() < (min(at, began_at) + seconds if seconds else began_at + _CALLBACK_SECONDS)
                for thread, at, seconds in _work.copy().values()
            ):
                sleep(_LOOK_SECONDS)


def _before_fork() -> None:
    """Wait for a moment without work. Until then new work may begin, because the awaited work may depend on it."""
    own, forked_at = threading.get_ident(), monotonic()
    if own in _forking_threads:  # The hook is registered twice.
        return
    _forking_threads.add(own)
    while any(
        thread != own and monotonic() < min(began_at, forked_at) + longest_seconds
        for thread, began_at, longest_seconds in _work.copy().values()
    ):
        _forking_threads.discard(own)
        sleep(_LOOK_SECONDS)
        _forking_threads.add(own)


def _after_fork_in_parent() -> None:
    _forking_threads.discard(threading.get_ident())


def _after_fork_in_child() -> None:
    _forking_threads.clear()
    _exiting_threads.clear()
    _work.clear()


def _register_hooks() -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child)


_register_hooks()
atexit.register(_Exit().announce)
