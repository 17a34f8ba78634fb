"""Resolves host names for the blocking client. The rules of `blocking.py` about signal handlers apply."""

import socket
from contextlib import suppress
from functools import partial
from math import inf
from time import sleep
from weakref import ref

from hraft.client.drivers.forks import NETWORK_SECONDS, delaying_forks
from hraft.client.drivers.interface import (
    CONNECT_TIMEOUT,
    ENDED,
    CancelToken,
    NoThread,
    NotSent,
    monotonic_seconds,
)
from hraft.client.drivers.network_errors import is_network_error
from hraft.client.drivers.threads import ThreadLatch, start_thread

#: After a DNS lookup has returned its result, how long the caller waits for the lookup thread to exit.
_THREAD_END_SECONDS = 0.2


class NameLookup:
    """Resolves a host name in a separate thread if possible, because `getaddrinfo` has no timeout."""

    def __init__(self, host: str) -> None:
        self.addresses: list[str] = []
        self._is_done = False
        self._waiting: list[ThreadLatch] = []
        work = partial(self._run, host)
        #: A weak reference to the thread's function. It dies when the thread has run its last instruction, which lets `wait`
        #: detect that the thread has exited.
        self._work = ref(work)
        # An IP address needs no lookup. An IPv6 address may include a scope id.
        if ":" in host or host.replace(".", "").isdecimal():
            self.addresses = [host]
            self._is_done = True
            return
        try:
            start_thread(work, None)
        except NoThread:
            self._run_in_calling_thread(host)

    def _run(self, host: str) -> None:
        with suppress(OSError, UnicodeError):
            self._resolve(host)
        self._is_done = True
        for woken in self._waiting:
            woken.set()

    def _resolve(self, host: str) -> None:
        with delaying_forks(NETWORK_SECONDS):
            self.addresses = [str(found[4][0]) for found in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]

    def _run_in_calling_thread(self, host: str) -> None:
        """Resolve the host name like `_run`, but let the exception of a signal handler propagate."""
        try:
            self._resolve(host)
        except socket.gaierror, UnicodeError:
            pass
        except OSError as error:
            if not is_network_error(error, inf):
                raise
        self._is_done = True

    def wait(self, timeout_seconds: float, scope: CancelToken) -> None:
        """Wait until the lookup has finished. Raises NotSent at the timeout, or if `scope` ends first."""
        self._waiting.append(woken := ThreadLatch())
        if not self._is_done:
            try:
                scope.add(woken.set)
                woken.block(timeout_seconds)
            finally:
                scope.discard(woken.set)
            # Read the latch first. If it is set although the lookup has not finished, then the scope has set it.
            was_woken = woken.is_set()
            if not self._is_done:
                raise NotSent(ENDED) if was_woken else NotSent(CONNECT_TIMEOUT, has_timed_out=True)
        # Wait briefly for the lookup thread to exit. uWSGI forks without running Python's fork hooks, and if a thread is waiting
        # for the GIL at that moment, the child hangs.
        until = monotonic_seconds() + _THREAD_END_SECONDS
        while self._work() and monotonic_seconds() < until:
            sleep(0.001)
