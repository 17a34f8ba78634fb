"""Cancellation scopes. Every call and every pause of the client belongs to a `Scope`, and ends when the scope ends.

The client owns the root scope. Each lease, lock acquisition, job, observer, watch and mirror has a child scope. The rules are:

1. Until a child scope gets its first response, its calls by default fail early when all endpoints refuse connections, because
   the endpoints may be wrong. After the first response, its calls keep retrying through an outage, until `Scope.timeout_at`.
   A new child inherits this state from its parent.
2. Ending a scope also ends its children, and interrupts their pauses and running requests.
3. A scope ends with a reason, which is an exception. The first reason is kept, and the calls in the scope fail with it, or
   with OutcomeUnknown if a write may have been executed.

Any thread or signal handler can end a scope at any moment, so this module takes no locks.

The scope of a mirror can end when the application drops the mirror (see `Scope.end_with`). But a running mirror refers to its
model, and the model refers to the global variables of the module that defines it. So a mirror in a global variable of that module
stays open until it is closed. `open_mirrors` warns when a process has 20 open mirrors of one prefix.
"""

import os
import sys
from collections.abc import Callable
from copy import copy
from functools import partial
from math import inf
from weakref import ref

from hraft.client.drivers.interface import LONGEST_WAIT_SECONDS, Driver, Latch
from hraft.client.errors import ClientError, Closed
from hraft.client.routing.event_log import EventLog
from hraft.client.routing.timeouts import pause_seconds

#: By default, a call fails if all endpoints have refused connections for this long, which is enough for the restart of a node.
CLIENT_REFUSED_SECONDS = 3.0

# Common reasons for which a scope ends. Only copies of these exceptions are raised, so that the shared instances never hold a
# traceback.
CLOSED = Closed("the client was closed")
FORKED = Closed("this object belongs to the parent process: create it again after the fork")
RELEASED = Closed("the program has closed or released it")
ABANDONED = Closed("the program has left its block")
DROPPED = Closed("the program has no reference to it any more")


class Scope:
    """A cancellation scope: ending it interrupts all calls and pauses in it and in its children.

    Create a root scope with the constructor, and a child scope with `child`.
    """

    def __init__(self, driver: Driver, log: EventLog, parent: Scope | None = None) -> None:
        self.driver = driver
        self.log = log
        self._parent = parent
        #: The deadline for calls in this scope, on the driver's clock.
        self.deadline: float = parent.deadline if parent else inf
        #: When the application's timeout expires, for example that of a lock acquisition. After this time, calls stop waiting out
        #: an outage, and fail early if all endpoints refuse connections.
        self.timeout_at: float = parent.timeout_at if parent else inf
        self._refused_seconds: float = parent._refused_seconds if parent else CLIENT_REFUSED_SECONDS
        #: A random number in [0, 1) that all scopes of a client share. It offsets periodic work, such as lease renewals, so that
        #: clients do not all do it at the same moment.
        self.phase: float = parent.phase if parent else driver.random()
        #: Whether calls in this scope run in the background, without the application waiting for them. For such calls, keeping
        #: load off the nodes matters more than saving a second.
        self.is_background: bool = parent is not None and parent.is_background
        self._reason: ClientError | None = None
        #: The callbacks to run when this scope ends, each with the scope that it was added to: this scope or a descendant. A
        #: parent has no other references to its children.
        self._stops: dict[Callable[[], object], Scope] = {}
        self._owners: tuple[ref[object], ...] = ()

    def child(self, *, within_seconds: float = inf, refused_seconds: float | None = None, is_background: bool = False) -> Scope:
        """Return a child scope, which ends when this scope ends.

        `within_seconds` sets a deadline for the child's calls. `refused_seconds` is how long a call keeps retrying while all
        endpoints refuse connections; it applies until the child gets its first response.
        """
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
        """How long a call keeps retrying while all endpoints refuse connections."""
        return min(self._refused_seconds, inf if self.driver.seconds() < self.timeout_at else CLIENT_REFUSED_SECONDS)

    def responded(self) -> None:
        """Record that a node has responded to a call in this scope. If it is a child scope, its calls now wait out outages."""
        if self._parent is not None:
            self._refused_seconds = inf

    async def pause(self, seconds: float, woken: Latch | None = None) -> None:
        """Sleep for `seconds`, but wake up early if the scope ends or `woken` is set. Ending the scope also sets `woken`."""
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
        """Return the backoff in seconds, with jitter. `rounds_count` counts the unsuccessful passes before the latest one."""
        return pause_seconds(rounds_count, self.driver.random())

    # --- the end ---------------------------------------------------------------------------------

    @property
    def reason(self) -> ClientError | None:
        """The error with which this scope or one of its ancestors has ended, or None while the scope is active."""
        return self._reason if self._reason is not None or self._parent is None else self._parent.reason

    def check(self) -> None:
        """Raise the reason if the scope has ended."""
        if (reason := self.reason) is not None:
            raise copy(reason)

    def add(self, stop: Callable[[], object]) -> None:
        """Register `stop` to be called when the scope ends. If the scope has already ended, call it at once.

        `stop` must not block, and must tolerate being called more than once.
        """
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
        """End the scope with the error `reason`, and wake all its waiters.

        If a signal handler raises an exception midway, the remaining waiters are still woken.
        """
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
        for stop, scope in dict(self._stops).items():
            stop()
            scope.discard(stop)

    def end_after_fork(self) -> None:
        """Mark a root scope as ended in a forked child. No stop callbacks run, because they belong to the parent's threads."""
        self._reason = self._reason or FORKED

    def end_with(self, owner: object) -> Scope:
        """End the scope when `owner` is garbage collected, unless it has ended by then. Return the scope.

        If this is called for several owners, the scope ends as soon as any one of them is collected.
        """
        is_finalizing = sys.is_finalizing  # The owner can be collected at exit, after the globals of this module were cleared.
        process_id = os.getpid()

        def owner_dropped(_: object) -> None:
            # `end` removes this callback, but the end of an ancestor does not. A closed client must schedule no more work.
            if not is_finalizing() and process_id == os.getpid() and self.reason is None:
                self.driver.call_from_finalizer(partial(self.end, DROPPED))

        self._owners += (ref(owner, owner_dropped),)
        return self
