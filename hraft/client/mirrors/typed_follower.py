"""`TypedFollower`: turns the copy of a mirror into an instance of a model."""

from __future__ import annotations

from contextlib import suppress
from copy import copy
from typing import TYPE_CHECKING, Generic, TypeAlias, TypeVar

from msgspec.structs import replace

from hraft.client.calls import ScopedCalls
from hraft.client.drivers.interface import NoThread
from hraft.client.errors import InvalidSettings
from hraft.client.mirrors.cache import Pairs, Position, State
from hraft.client.mirrors.change_queue import merged
from hraft.client.mirrors.follower import NOT_BEGUN, Follower, OnChange, difference
from hraft.client.mirrors.settings import SettingsReader
from hraft.client.results import Event
from hraft.client.routing.clusters import has_same_ids

if TYPE_CHECKING:
    from typing_extensions import Self

T = TypeVar("T")
#: After a conversion, changes are collected for this share of its duration. So those that arrived during it are converted once.
_REST_SHARE = 0.25
#: If the last of several revisions is invalid, at most so many of the others are tried.
LOOK_BACK_COUNT = 8

#: States in their order, each with the events that have led to it. Only the last one has the right keys.
_Steps: TypeAlias = list[tuple[State, list[Event]]]


class TypedFollower(Follower, Generic[T]):
    """Keeps the last state that fits the model, and withholds the changes after it from `on_change`."""

    def __init__(
        self,
        client: ScopedCalls,
        prefix: str | bytes,
        model: type[T],
        on_change: OnChange | None,
        start_timeout_seconds: float,
        cache: str | None = None,
    ) -> None:
        super().__init__(client, prefix, on_change, start_timeout_seconds, cache)
        self._reader = SettingsReader(model, self.display_prefix)
        #: The value and its keys. They are replaced together, because a fork can happen between any two steps.
        self.good: tuple[T, State] | None = None
        self._error: InvalidSettings | None = None
        self._logged_reason = ""
        #: How the last converted state differs from `value`, and the states after it.
        self._withheld: list[Event] = []
        self._unconverted: _Steps = []
        self._rests_until = float("-inf")
        self._has_timer = False
        #: Whether `value` is made of the present keys.
        self._is_current = False

    @property
    def value(self) -> T:
        """The last state of the store that fits the model."""
        self.check_start()
        if self.good is None:
            raise RuntimeError(NOT_BEGUN)
        return self.good[0]

    @property
    def revision(self) -> int:
        """The revision of `value`. It stays behind while the store does not fit the model."""
        self.check_start()
        # In this order, because another thread may be between two steps of a change.
        revision, is_current, good = self._revision, self._is_current, self.good
        if good is None:
            raise RuntimeError(NOT_BEGUN)
        return max(revision, good[1].position.revision) if is_current else good[1].position.revision

    @property
    def error(self) -> InvalidSettings | None:
        """Why the present state of the store is not `value`, or None if it is."""
        return self._error

    def __repr__(self) -> str:
        return f"<mirror of {self.display_prefix!r} as {self._reader.model.__name__}>"

    def check_start(self) -> None:
        error = self._error
        if self.good is None and error is not None:
            raise copy(error)  # The traceback of one object would grow with each read.

    def inherit(self, parent: Self) -> None:
        if parent.good is not None:  # Also if the store has a wrong value, which must not stop each new worker.
            self.good, self._error = parent.good, parent.error
            state = parent.good[1]
            self._begin_with(State(state.pairs.copy(), state.position, parent.last_confirmed_at))
            self.has_inherited = True

    def _adopt(self, state: State) -> str | None:
        result = self._instance(state.pairs, [])
        if isinstance(result, InvalidSettings):
            return f"its keys do not fit the model: {result}"
        self.good = result, replace(state, pairs=state.pairs.copy())
        return None

    def good_state(self) -> State | None:
        if self.good is None:
            return None
        return self.good[1] if self._withheld or self._unconverted else super().good_state()

    def _show(self, state: State, events: list[Event], is_behind: bool) -> tuple[int, list[Event]]:
        if self._is_current and self.good is not None:  # If this state is wrong, `revision` must not go back.
            self.good = self.good[0], replace(self.good[1], position=Position(self._cluster, self._revision))
        self._is_current = False
        self._unconverted.append((state, events))
        if is_behind or self._driver.seconds() < self._rests_until:
            return state.position.revision, []
        shown = self._convert()
        cached = self._cached if self.good is None else None
        # The file may have been left by a program that used another cluster, such as that for tests.
        if cached is not None and has_same_ids(cached.position.cluster, state.position.cluster) and self._adopt(cached) is None:
            self._withheld = difference(cached.pairs, state.pairs, state.position.revision)
        return shown

    def _show_all(self) -> None:
        with self._guard:
            if not self._unconverted:
                return
            self._changes.add(*self._convert())
        self._note_change()
        self._report()

    async def _show_after_rest(self) -> None:
        try:
            await self.scope.pause(self._rests_until - self._driver.seconds())
        finally:
            self._has_timer = False
        survived = self._survived_errors
        try:
            if self.scope.reason is None:
                self._show_all()
        except survived:
            with suppress(*survived):
                self.scope.log.write("exception", "the mirror of %r has failed to show a change", self.display_prefix)

    def _convert(self) -> tuple[int, list[Event]]:
        """Make the last good one of the unconverted states the value. Return its revision, and the events for `on_change`."""
        steps, self._unconverted, began_at = self._unconverted, [], self._driver.seconds()
        withheld, self._withheld = self._withheld, merged([*self._withheld, *_events_of(steps)])
        pairs, count = steps[-1][0].pairs.copy(), len(steps)
        last = result = self._instance(pairs, self._withheld)
        for tries_count in range(LOOK_BACK_COUNT, 0, -1):
            if not isinstance(result, InvalidSettings) or not (earlier := self._earlier(steps[:count], result, tries_count)):
                break
            for event in reversed(_events_of(steps[earlier:count])):
                if event.previous is None:
                    del pairs[self._name(event.key)]
                else:
                    pairs[self._name(event.key)] = event.previous
            count, result = earlier, self._instance(pairs, self._withheld)
        state, events = steps[count - 1][0], []
        if not isinstance(result, InvalidSettings):
            events = self._withheld if count == len(steps) else merged([*withheld, *_events_of(steps[:count])])
            self.good, self._withheld = (result, replace(state, pairs=pairs)), merged(_events_of(steps[count:]))
        self._error = last if isinstance(last, InvalidSettings) else None
        self._is_current = self._error is None
        now = self._driver.seconds()
        self._rests_until = now + (now - began_at) * _REST_SHARE
        return state.position.revision, events

    def _earlier(self, steps: _Steps, error: InvalidSettings, tries_count: int) -> int:
        """The last of these steps has an error. Return how many of them lead to the next state to try, or 0."""
        if len(steps) - 1 > tries_count:  # Too many to try each. A wrong key was probably wrong since it was last changed.
            for count in reversed(range(len(steps))):
                if any(self.display_prefix + self._name(event.key) in error.keys for event in steps[count][1]):
                    return count
            if self._error is not None:
                return 0
        return len(steps) - 1

    def _instance(self, pairs: Pairs, changes: list[Event]) -> T | InvalidSettings:
        values = {name: pair.value for name, pair in pairs.items()}
        leases = {name: pair.lease for name, pair in pairs.items() if pair.lease}
        return self._reader.read(values, [self._name(event.key) for event in changes], leases)

    def _report(self) -> None:
        with self._guard:
            logged, reason = self._logged_reason, str(self._error or "")
            self._logged_reason = reason
            warnings, self._reader.warnings = self._reader.warnings, []
            needs_timer = bool(self._unconverted) and not self._has_timer
            self._has_timer |= needs_timer
        try:
            if needs_timer:
                self._start_timer()
            for warning in warnings:
                self.scope.log.write("warning", "the mirror of %r %s", self.display_prefix, warning)
            if reason and reason != logged:
                kept = "has no value" if self.good is None else "keeps its last good value"
                self.scope.log.write("warning", "the mirror of %r %s: %s", self.display_prefix, kept, reason)
            elif logged and not reason:
                self.scope.log.write("info", "the settings under %r are valid again", self.display_prefix)
        finally:
            super()._report()

    def _start_timer(self) -> None:
        try:
            self._driver.start(self._show_after_rest)
        except NoThread:
            self._has_timer = False
            self._show_all()


def _events_of(steps: _Steps) -> list[Event]:
    return [event for _, events in steps for event in events]
