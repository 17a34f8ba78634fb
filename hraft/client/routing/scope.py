"""`Scope`: the owner of a wait. The client has the root, and each lease, acquisition, job, observer, watch and mirror a child.

1. After the first response in a child, its calls outlast an outage. The first one fails early: the endpoints may be wrong.
2. The end of a scope ends its children, their pauses and their running attempts.
3. The first reason for the end is the error of all that wait in it.

Any thread or signal handler can end a scope at any moment, so nothing here takes a lock.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from copy import copy
from functools import partial
from math import inf
from weakref import ref

from hraft.client.drivers.interface import LONGEST_WAIT_SECONDS, Driver, Latch
from hraft.client.errors import ClientError, Closed
from hraft.client.routing.event_log import EventLog
from hraft.client.routing.timeouts import pause_seconds

#: A call fails if all endpoints have refused connections for this time, which is enough for the restart of a node.
CLIENT_REFUSED_SECONDS = 3.0

# Reasons for an end. Only copies are raised, so that these keep no traceback.
CLOSED = Closed("the client was closed")
FORKED = Closed("this belongs to the parent process: begin it again after the fork")
RELEASED = Closed("the program has closed or released it")
ABANDONED = Closed("the program has left its block")
DROPPED = Closed("the program has no reference to it any more")


class Scope:
    """A root, or with `parent` a child: use `child` for that."""

    def __init__(self, driver: Driver, log: EventLog, parent: Scope | None = None) -> None:
        self.driver = driver
        self.log = log
        self._parent = parent
        #: No call goes on after this time, on the clock of the driver.
        self.deadline: float = parent.deadline if parent else inf
        #: When the program wants its wait to end. From then on, calls do not outlast an outage.
        self.timeout_at: float = parent.timeout_at if parent else inf
        self._refused_seconds: float = parent._refused_seconds if parent else CLIENT_REFUSED_SECONDS
        #: A random number in [0, 1) that is the same in all scopes of a client, and sets its regular work apart from others'.
        self.phase: float = parent.phase if parent else driver.random()
        #: Whether the program does not wait for its calls. Then it matters more to spare the nodes than to save a second.
        self.is_background: bool = parent is not None and parent.is_background
        self._reason: ClientError | None = None
        #: What to call at the end, with the scope that it was added to. A parent knows nothing else about its children.
        self._stops: dict[Callable[[], object], Scope] = {}
        self._owners: tuple[ref[object], ...] = ()

    def child(self, *, within_seconds: float = inf, refused_seconds: float | None = None, is_background: bool = False) -> Scope:
        """Return a scope that ends with this one. `refused_seconds` applies until its first response."""
        child = Scope(self.driver, self.log, self)
        child.is_background |= is_background
        if within_seconds < inf:
            child.deadline = min(self.deadline, self.driver.seconds() + within_seconds)
        if refused_seconds is not None:
            child._refused_seconds = refused_seconds
        return child

    # --- waiting ---------------------------------------------------------------------------------

    @property
    def refused_seconds(self) -> float:
        """How long a call goes on while all endpoints refuse connections."""
        return min(self._refused_seconds, inf if self.driver.seconds() < self.timeout_at else CLIENT_REFUSED_SECONDS)

    def responded(self) -> None:
        """Note that a node has responded to a call in this scope."""
        if self._parent is not None:
            self._refused_seconds = inf

    async def pause(self, seconds: float, woken: Latch | None = None) -> None:
        """Wait for so long, until the scope ends, or until `woken` is set. The end sets that latch, too."""
        latch = woken or self.driver.latch()
        try:
            self.add(latch.set)
            while seconds > LONGEST_WAIT_SECONDS and not latch.is_set():
                await latch.wait(LONGEST_WAIT_SECONDS)
                seconds -= LONGEST_WAIT_SECONDS
            await latch.wait(seconds if 0 < seconds <= LONGEST_WAIT_SECONDS else 0.0)
        finally:
            self.discard(latch.set)

    def back_off(self, rounds_count: int) -> float:
        """Return the pause after so many rounds without success."""
        return pause_seconds(rounds_count, self.driver.random())

    # --- the end ---------------------------------------------------------------------------------

    @property
    def reason(self) -> ClientError | None:
        """Why the scope has ended, or None."""
        return self._reason if self._reason is not None or self._parent is None else self._parent.reason

    def check(self) -> None:
        """Raise the reason if the scope has ended."""
        if (reason := self.reason) is not None:
            raise copy(reason)

    def add(self, stop: Callable[[], object]) -> None:
        """Call `stop` at the end, or now if that is past. It must not wait, and can be called more than once."""
        scope: Scope | None = self
        while scope is not None:
            scope._stops[stop] = self
            if scope._reason is not None:
                self.discard(stop)
                stop()
                return
            scope = scope._parent

    def discard(self, stop: Callable[[], object]) -> None:
        """Undo `add`."""
        self._stops.pop(stop, None)
        if self._parent is not None:
            self._parent.discard(stop)

    def end(self, reason: ClientError) -> None:
        """End the scope, and wake all that wait in it. Even an exception of a signal handler cannot leave that half done."""
        if self._reason is None:
            try:
                self._reason = self.reason or reason
                self._stop_all()
            except BaseException:
                if self._reason is not None:
                    self._stop_all()
                raise
        self._owners = ()

    def _stop_all(self) -> None:
        for stop, scope in self._stops.copy().items():
            stop()
            scope.discard(stop)

    def end_after_fork(self) -> None:
        """End a root in a child process, without touching what the threads of the parent were doing."""
        self._reason = self._reason or FORKED

    def end_with(self, owner: object) -> Scope:
        """End the scope when the last reference to this or another owner is gone, unless it has ended by then. Return it."""
        process_id = os.getpid()

        def owner_dropped(_: object) -> None:
            if process_id == os.getpid():
                self.driver.call_from_finalizer(partial(self.end, DROPPED))

        self._owners += (ref(owner, owner_dropped),)
        return self
