"""Lets calls fail at once while the cluster does not respond, instead of each one waiting for its own deadline."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from weakref import ref

from hraft import ClientError, OutcomeUnknown, Refused, Unavailable

#: The pause between two probes. Within each one, the client has its own pauses.
_PAUSE_SECONDS = 0.1


class CircuitBreaker:
    """After a call without a response, it refuses all calls until `probe` gets one.

    An outage lasts as long as its thread, so none can remain without a probe. There is no lock, which a fork could copy while
    it is held. `probe` must not refer to the owner of this object, because the probes end when that is collected.
    """

    def __init__(self, probe: Callable[[], object]) -> None:
        self._probe = probe
        self.outage: _Outage | None = None

    @contextmanager
    def calling(self) -> Iterator[None]:
        """Surround a call. Raises Unavailable during an outage."""
        if (outage := self.outage) and outage.is_lasting():
            raise Unavailable(f"nothing is sent until the cluster responds again; an earlier call has failed: {outage.reason}")
        try:
            yield
        except ClientError as error:
            if _is_outage(error) and not (self.outage and self.outage.is_lasting()):
                outage = self.outage = _Outage(self, self._probe, str(error))
                with suppress(RuntimeError):  # The program is ending, or cannot have another thread.
                    outage.start()
            raise


class _Outage(threading.Thread):
    """The thread that probes. It does not keep the program from ending."""

    def __init__(self, breaker: CircuitBreaker, probe: Callable[[], object], reason: str) -> None:
        super().__init__(name="hraft outage", daemon=True)
        self.reason = reason
        self._breaker = ref(breaker)
        self._probe = probe
        self._process_id = os.getpid()

    def is_lasting(self) -> bool:
        # A forked process finds out for itself. uWSGI forks without telling `threading`, and gevent copies its greenlets.
        return self._process_id == os.getpid() and self.is_alive()

    def run(self) -> None:
        """Probe until the cluster responds."""
        # Any other error, such as a refused login, ends the outage, so that the next call raises it to the program.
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
        """Calls that fail together can each start a thread. Only the last one goes on."""
        breaker = self._breaker()
        return breaker is not None and breaker.outage is self and self.is_lasting()


def _is_outage(error: ClientError) -> bool:
    """Return whether a call has failed only after its retries, so that the next call would be slow, too."""
    return isinstance(error, Unavailable | OutcomeUnknown) or (isinstance(error, Refused) and error.code == "split_brain")
