"""A circuit breaker: while the cluster does not respond, calls fail at once instead of each waiting for its deadline."""

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from weakref import ref

from hraft import ClientError, OutcomeUnknown, Refused, Unavailable

#: The pause between two probes of an unresponsive cluster. Within one probe, the client also retries with its own backoff.
_PAUSE_SECONDS = 0.1


class CircuitBreaker:
    """After a call has failed for lack of a response, rejects all calls until the cluster responds again.

    A background thread calls `probe` repeatedly to find that out. The breaker is open exactly as long as that thread is alive, so
    it cannot stay open while nothing probes. The class uses no lock, because a fork could copy a lock in the locked state.

    `probe` must not hold a reference to the owner of this object, because probing stops when the owner is garbage-collected.
    """

    def __init__(self, probe: Callable[[], object]) -> None:
        self._probe = probe
        self.outage: _Outage | None = None

    @contextmanager
    def calling(self) -> Iterator[None]:
        """Wrap a call to the cluster. During an outage, raise Unavailable without running the call."""
        if (outage := self.outage) and outage.is_lasting():
            raise Unavailable(f"nothing is sent until the cluster responds again; an earlier call has failed: {outage.reason}")
        try:
            yield
        except ClientError as error:
            if _is_outage(error) and not (self.outage and self.outage.is_lasting()):
                outage = self.outage = _Outage(self, self._probe, str(error))
                with suppress(RuntimeError):  # The interpreter is shutting down, or cannot start another thread.
                    outage.start()
            raise


class _Outage(threading.Thread):
    """The thread that probes the cluster during an outage. It is a daemon thread, so it does not keep the process alive."""

    def __init__(self, breaker: CircuitBreaker, probe: Callable[[], object], reason: str) -> None:
        super().__init__(name="hraft outage", daemon=True)
        self.reason = reason
        self._breaker = ref(breaker)
        self._probe = probe
        self._process_id = os.getpid()

    def is_lasting(self) -> bool:
        # A forked child does not inherit the outage, but detects it by itself. `is_alive` alone could be true in the child: uWSGI
        # forks without notifying `threading`, and gevent's greenlets survive a fork.
        return self._process_id == os.getpid() and self.is_alive()

    def run(self) -> None:
        """Probe until the cluster responds."""
        # An error that does not indicate an outage, such as a rejected login, also ends the probing. The next call is then sent,
        # so that it can raise that error to the application.
        with suppress(Exception):
            while self._is_needed():
                try:
                    self._probe()
                    return
                except ClientError as error:
                    if not _is_outage(error):
                        return
                    self.reason = str(error)
                time.sleep(_PAUSE_SECONDS)

    def _is_needed(self) -> bool:
        """Return whether this thread should keep probing.

        Calls that fail at the same time can each start a thread. Only the last of these threads continues.
        """
        breaker = self._breaker()
        return breaker is not None and breaker.outage is self and self.is_lasting()


def _is_outage(error: ClientError) -> bool:
    """Return whether `error` indicates an outage, in which the next call would also fail only after all its retries."""
    return isinstance(error, Unavailable | OutcomeUnknown) or (isinstance(error, Refused) and error.code == "split_brain")
