"""The checks of progress: while the cluster works for a client, its calls succeed, it gets and keeps locks, and copies follow.

It is judged in a calm (`calm.py`), in which some faults go on: faults that always heal would hide a client that is stuck.

- A call with a deadline above 4 s does not fail if three quarters of it were one calm. That also holds if each response takes 0.8
  s while no node is silent, and with a deadline of 30 s under overload. No such call ends early with `Unavailable` if all of it
  was one calm. A write without a session may end with `OutcomeUnknown`.
- No call, and no mark of a finished job, outlasts 20 s of calm.
- No lease or lock is lost after a calm of two thirds of its ttl.
- Watches and mirrors catch up within 45 s of calm.
- A waiter for a lock, a semaphore, an election or a job gets it within 45 s of calm after its turn has come. While no node, proxy
  or connection is silent, it has 2 s.
- While all running nodes serve, but each response takes 1 to 3 s, a call sends at most seven requests.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from hraft.client.errors import Unavailable
from hraft.simulation.clients.calm import Calm
from hraft.simulation.clients.plan import FAULT_KINDS
from hraft.simulation.clients.world import ClientWorld
from hraft.simulation.machine.trace import Violation

#: A call does not fail if this share of its deadline was one calm, unless the deadline is short.
CALM_SHARE = 0.75
SHORT_DEADLINE_SECONDS = 4.0
#: With this deadline, that also holds if responses take seconds.
LONG_DEADLINE_SECONDS = 30.0
#: No call, and no mark of a finished job, outlasts so much calm.
CALL_SECONDS = 20.0
#: A call sends no more requests than this to nodes that are only slow: five with growing timeouts, and two redirects.
REQUESTS_COUNT = 7
#: No watch and no mirror lacks a change after so much calm, and nobody waits for a lock that is free.
CATCH_UP_SECONDS = 45.0
#: The same for a waiter while nothing is silent. Holders leave within seconds, which would hide a lost wake-up.
WAKE_UP_SECONDS = 2.0


@dataclass(eq=False, slots=True)
class Call:
    """A call in progress. `requests_count` counts its attempts that may have reached a node."""

    what: str
    began_at_seconds: float
    requests_count: int = 0
    has_lost_response: bool = False
    has_met_failing_proxy: bool = False


@dataclass(eq=False, slots=True)
class Copy:
    """A watch or a mirror. `position` is the place in the history of the last state that it has shown."""

    what: str
    position: int


@dataclass(eq=False, slots=True)
class Waiter:
    """A task that wants a lock. `has_turn` returns whether it still waits although the store admits its key as a holder."""

    what: str
    began_at_seconds: float
    has_turn: Callable[[], bool]
    turn_since_seconds: float | None = None


class Progress:
    """Judges one client. Call `observe` several times a second."""

    def __init__(self, world: ClientWorld, name: str, calm: Calm) -> None:
        self.calls: list[Call] = []
        self.copies: list[Copy] = []
        self.waiters: list[Waiter] = []
        #: When each job has succeeded that is not marked yet.
        self.unmarked_since_seconds: list[float] = []
        self._world = world
        self._name = name
        self._calm = calm

    def observe(self) -> None:
        """Check what has not ended."""
        calm, now = self._calm, self._world.clock.now
        calm.observe()
        for call in self.calls:
            if calm.plain.longest_seconds(call.began_at_seconds, now) > CALL_SECONDS:
                self._broken("no call outlasts a long calm", f"{call.what} since {call.began_at_seconds:.3f}")
        for since_seconds in self.unmarked_since_seconds:
            if calm.with_room.longest_seconds(since_seconds, now) > CALL_SECONDS:
                self._broken("a finished job is marked in a calm", f"it has ended at {since_seconds:.3f}")
        for copy in self.lagging():
            lacking = self._world.history.states[copy.position + 1]
            if calm.plain.longest_seconds(lacking.at_seconds, now) > CATCH_UP_SECONDS:
                self._broken("a copy catches up in a calm", f"{copy.what} lacks revision {lacking.revision}")
        for waiter in self.waiters:
            self._observe_waiter(waiter)

    def _observe_waiter(self, waiter: Waiter) -> None:
        calm, now = self._calm, self._world.clock.now
        if not waiter.has_turn():
            waiter.turn_since_seconds = None
        elif (since_seconds := waiter.turn_since_seconds) is None:
            waiter.turn_since_seconds = now
        elif (
            calm.prompt.longest_seconds(since_seconds, now) > WAKE_UP_SECONDS
            or calm.plain.longest_seconds(since_seconds, now) > CATCH_UP_SECONDS
        ):
            self._broken("a waiter gets a free lock in a calm", f"{waiter.what} is free since {since_seconds:.3f}")

    def is_prompt_since(self, begin_seconds: float) -> bool:
        """Return whether all time since then was one calm, with no fault that delays or refuses a request."""
        self._calm.observe()
        return self._calm.prompt.is_unbroken_since(begin_seconds) and not self._world.active.has_any(*FAULT_KINDS)

    def lagging(self) -> list[Copy]:
        """Return the copies that do not show the present state."""
        states = self._world.history.states
        return [copy for copy in self.copies if states[copy.position].records != states[-1].records]

    def call_failed(
        self, what: str, began_at_seconds: float, given_seconds: float, error: Exception, is_single: bool = True
    ) -> None:
        """A call has ended with Unavailable or OutcomeUnknown. `given_seconds` was its time until the deadline.

        Without `is_single`, that time may have had to suffice for several calls, such as one that opens a session.
        """
        calm = self._calm
        spans = calm.or_overloaded if given_seconds >= LONG_DEADLINE_SECONDS - 0.1 else calm.plain
        calm_seconds = calm.seconds_since(began_at_seconds, spans)
        if is_single:
            calm_seconds = max(calm_seconds, calm.seconds_since(began_at_seconds, calm.prompt_or_busy))
        # A call that gives up early has had no time for a long calm.
        is_all_calm = is_single and isinstance(error, Unavailable) and calm.plain.is_unbroken_since(began_at_seconds)
        if given_seconds > SHORT_DEADLINE_SECONDS and (is_all_calm or calm_seconds >= CALM_SHARE * given_seconds):
            self._broken("a call succeeds in a calm", f"{what} since {began_at_seconds:.3f}: {error!r}")

    def call_ended(self, call: Call) -> None:
        """A call has ended in any way."""
        world = self._world
        if not world.active.has("overload") or len(world.serving()) < len(world.up()):
            return
        seconds = world.clock.now - call.began_at_seconds
        if self._calm.seconds_since(call.began_at_seconds, self._calm.or_overloaded) >= seconds:
            world.marks["a call was repeated under overload"] += call.requests_count > 1
            if call.requests_count > REQUESTS_COUNT:
                detail = f"{call.what} since {call.began_at_seconds:.3f} has sent {call.requests_count} requests"
                self._broken("retries do not multiply an overload", detail)

    def lease_lost(self, what: str, began_at_seconds: float, ttl_seconds: float) -> None:
        """The client has reported the loss of a lease that it was asked for at `began_at_seconds`."""
        if began_at_seconds <= self._world.history.undone_at_seconds:
            return
        # That is the time which a renewal has.
        if self._calm.seconds_since(self._world.clock.now - ttl_seconds) >= ttl_seconds * 2 / 3:
            self._broken("a lease is kept in a calm", f"{what} with a ttl of {ttl_seconds:g} s")

    def _broken(self, rule: str, detail: str) -> None:
        self._world.report(Violation(rule, f"{self._name}: {detail}"))
