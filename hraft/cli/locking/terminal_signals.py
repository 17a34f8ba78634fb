"""Leaves Ctrl-C to the user's command while that command runs under a lock."""

import os
import signal
from collections.abc import Callable
from threading import Event, Thread

#: The signals for Ctrl-C and Ctrl-\. The terminal sends them to the whole foreground process group.
TERMINAL_SIGNALS = frozenset(getattr(signal, name) for name in ("SIGINT", "SIGQUIT") if hasattr(signal, name))


def leave_terminal_signals_to_child(pass_on: Callable[[int], bool], end: Callable[[int], None]) -> Callable[[], None]:
    """Call `end(number)` on SIGINT and SIGQUIT, unless the signal comes from the terminal while the user's command is running.

    The terminal sends Ctrl-C and Ctrl-\\ to the whole process group, and the command decides what they mean. An interactive
    shell, for example, keeps running. `pass_on(number)` delivers the signal to a command in another process group, and
    returns whether the command has been started.

    Call this before the first request, because a request may start threads. The signals are blocked only in the calling thread
    and in the threads that it starts afterwards. On systems without sigwaitinfo (macOS), this function does nothing.

    Return a function that waits until all signals that have arrived so far have been handled.
    """
    numbers = {number for number in TERMINAL_SIGNALS if signal.getsignal(number) != signal.SIG_IGN}
    if not numbers or not hasattr(signal, "sigwaitinfo"):
        return lambda: None
    has_caught_up = Event()

    def handle(found: signal.struct_siginfo) -> None:
        is_from_terminal = found.si_code > 0
        if not (is_from_terminal and pass_on(found.si_signo)):
            end(found.si_signo)

    def wait() -> None:
        while True:
            found = signal.sigwaitinfo(numbers)
            if found.si_pid != os.getpid():
                handle(found)
                continue
            # This signal comes from `catch_up`. A signal for one thread overtakes those for the whole process.
            while pending := signal.sigtimedwait(numbers, 0):
                handle(pending)
            has_caught_up.set()

    def catch_up() -> None:
        assert thread.ident is not None
        has_caught_up.clear()
        signal.pthread_kill(thread.ident, min(numbers))
        has_caught_up.wait()

    signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
    thread = Thread(target=wait, daemon=True)
    thread.start()
    return catch_up


def has_terminal() -> bool:
    """Return whether this process has a controlling terminal."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC))
    except OSError:
        return False
    return True
