"""The test oracle for the Python clients of a chaos run. It imports nothing from hraft.

The oracle needs no search, because each write has a unique number, and an observer's watch reports the order of the writes. That
order is only a proposal. The model executes the calls in it, and then every event, result, read, watch and mirror must agree
with the model and with real time. Each violation begins with the name of the rule that it breaks.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import accumulate
from math import inf
from typing import Any, NamedTuple

PREFIX = "programs/"
DATA = PREFIX + "data/"
COUNTER = PREFIX + "counter"
#: The queue of the lock has the keys below this name. The oldest key belongs to the holder.
LOCK = PREFIX + "lock"

OK, NOT_DONE, UNKNOWN = "ok", "not done", "unknown"


class Record(NamedTuple):
    """The value of a key, with its metadata."""

    value: str
    create_revision: int
    mod_revision: int
    version: int
    lease: int | None


State = dict[str, Record]


class Change(NamedTuple):
    """One revision as a watch has delivered it. `events` has the new record of each key, or None if the key was deleted."""

    revision: int
    events: dict[str, Record | None]
    seen_at: float


@dataclass
class Call:
    """One call of a client, with its arguments and its result. Times are seconds on the monotonic clock.

    The kinds are put, put-if, txn, increment, leased-put, fenced-put, get, range, mirror, watch, revoke, acquire and is-held.
    """

    kind: str
    #: A write stores this number, and an increment adds it.
    number: int
    client: str = ""
    began_at: float = 0.0
    ended_at: float = inf
    outcome: str = UNKNOWN
    #: A write's revision, or None if its condition was false; an increment's sum; a read's records; a fencing token;
    #: or the first change of a watch.
    result: Any = None
    #: The revision of the whole store that the response has reported, if any.
    revision: int | None = None
    #: The `mod_revision` that each of these keys must have, or 0 if the key must not exist.
    compare: dict[str, int] = field(default_factory=dict)
    #: The fencing token that must hold the lock.
    fence: int | None = None
    put: tuple[str, ...] = ()
    delete: tuple[str, ...] = ()
    prefix: str = ""
    #: The revision after which a watch begins.
    since: int = 0
    lease: int | None = None
    #: The earliest time at which the lease may expire.
    expires_at: float = inf

    def __str__(self) -> str:
        defaults = vars(Call("", 0))
        return str({name: value for name, value in vars(self).items() if value != defaults[name]})


@dataclass
class History:
    """All that the clients of a run have seen. The observer's `order` and each of the `watches` cover the same revisions."""

    calls: list[Call] = field(default_factory=list)
    order: list[Change] = field(default_factory=list)
    watches: dict[str, list[Change]] = field(default_factory=dict)


def violations(history: History) -> Iterator[str]:
    """Yield each way in which the history contradicts the model. The clients must have been idle until all leases ended."""
    model = _Model(history)
    yield from model.replay()
    yield from model.check_real_time()
    for name, watch in history.watches.items():
        yield from _check_watch(name, watch, history.order)
    revisions = [change.revision for change in history.order]
    for call in history.calls:
        if call.kind == "watch" and call.outcome == OK:
            first = bisect_right(revisions, call.since)
            yield from _check_watch(str(call), [call.result], history.order[first : first + 1])
    if leased := sorted(key for key, record in model.states[-1].items() if record.lease is not None):
        yield f"lease never ends: {leased} still exist, although no program uses a lease or the lock any more"


def _check_watch(name: str, watch: list[Change], order: list[Change]) -> Iterator[str]:
    for seen, change in zip(watch, order, strict=False):
        if (seen.revision, seen.events) != (change.revision, change.events):
            yield f"wrong watch: {name} has received {seen}, but the next change was {change}"
            return
    if len(watch) != len(order):
        yield f"wrong watch: {name} has received {len(watch)} of {len(order)} changes"


def _holder(state: State) -> int | None:
    """Return the fencing token of the lock's holder."""
    return min((record.create_revision for key, record in state.items() if key.startswith(LOCK)), default=None)


def _is_condition_true(call: Call, state: State) -> bool:
    if call.fence is not None and call.fence != _holder(state):
        return False
    actual = {key: state[key].mod_revision if key in state else 0 for key in call.compare}
    return actual == call.compare


def _count(state: State) -> int:
    return int(state[COUNTER].value) if COUNTER in state else 0


def _execute(call: Call, state: State, revision: int) -> dict[str, Record | None]:
    """Return the events of a write whose condition is true."""
    values = {key: str(call.number) for key in call.put}
    if call.kind == "increment":
        values[COUNTER] = str(_count(state) + call.number)
    events: dict[str, Record | None] = {key: None for key in call.delete if key in state}
    for key, value in values.items():
        if key in state:
            events[key] = Record(value, state[key].create_revision, revision, state[key].version + 1, call.lease)
        else:
            events[key] = Record(value, revision, revision, 1, call.lease)
    return events


def _explains(state: State, call: Call) -> bool:
    """Return whether a call that has written nothing can get its result in this state."""
    if call.kind in ("get", "range", "mirror"):
        return call.result == {key: record for key, record in state.items() if key.startswith(call.prefix)}
    if call.kind in ("acquire", "is-held"):
        return call.result == _holder(state)
    if call.kind == "revoke":
        return all(record.lease != call.lease for record in state.values())
    return call.result is None and not _is_condition_true(call, state)


class _Bound(NamedTuple):
    """Evidence that the store had reached `states[position]` at some time, or had not reached it yet."""

    position: int
    evidence: object


class _Model:
    """The states that the store has gone through. A *position* is an index into `states`."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._by_number = {call.number: call for call in history.calls}
        self._by_lease: dict[int | None, list[Call]] = defaultdict(list)
        for call in history.calls:
            self._by_lease[call.lease].append(call)
        self.states: list[State] = [{}]
        self._revisions = [0]
        #: The revision of each executed write, by the number of its call.
        self._executed: dict[int, int] = {}

    def replay(self) -> Iterator[str]:
        """Check each change against the call that has caused it."""
        for change in self._history.order:
            if change.revision <= self._revisions[-1]:
                yield f"wrong order: revision {change.revision} follows {self._revisions[-1]}"
                continue
            state = self.states[-1]
            events = {key: record for key, record in change.events.items() if not key.startswith(LOCK)}
            if any(events.values()):
                yield from self._check_write(change, state)
            else:
                # Each transaction also puts, so only the end of a lease deletes keys and does nothing else.
                for key in events:
                    yield from self._check_expiry(change, key, state)
            self._revisions.append(change.revision)
            self.states.append({key: record for key, record in (state | change.events).items() if record is not None})

    def _check_write(self, change: Change, state: State) -> Iterator[str]:
        key, record = next((key, record) for key, record in change.events.items() if record and not key.startswith(LOCK))
        call = None
        if record.value.isdecimal():
            call = self._by_number.get(int(record.value) - (_count(state) if key == COUNTER else 0))
        if call is None:
            yield f"write without a call: {change}"
            return
        if call.number in self._executed:
            yield f"executed twice: at the revisions {self._executed[call.number]} and {change.revision}: {call}"
            return
        self._executed[call.number] = change.revision
        result = int(record.value) if call.kind == "increment" else change.revision
        if call.outcome == NOT_DONE:
            yield f"reported as not done: revision {change.revision} comes from {call}"
        elif call.outcome == OK and call.result != result:
            yield f"wrong result: expected {result} for {call}"
        if not _is_condition_true(call, state):
            yield f"false condition: revision {change.revision} comes from {call}, in {state} with the holder {_holder(state)}"
        if (expected := _execute(call, state, change.revision)) != change.events:
            yield f"wrong events: expected {expected} for {call}, but got {change}"

    def _check_expiry(self, change: Change, key: str, state: State) -> Iterator[str]:
        lease = state[key].lease if key in state else None
        if lease is None:
            yield f"deleted without a call: {key} in {change}"
            return
        calls = self._by_lease[lease]
        ends = [call.expires_at for call in calls]
        ends += [call.began_at for call in calls if call.kind == "revoke" and call.outcome != NOT_DONE]
        if change.seen_at < min(ends, default=inf):
            yield f"lease ends early: {change}, after {', '.join(map(str, calls))}"
        if kept := [other for other, record in state.items() if record.lease == lease and other not in change.events]:
            yield f"lease ends in part: {change} keeps {kept}"

    def _position(self, revision: int) -> int:
        return bisect_right(self._revisions, revision) - 1

    def check_real_time(self) -> Iterator[str]:
        """Check that each call takes effect after all that had happened when it began, and before all writes that began later."""
        calls = self._history.calls
        reached = [(change.seen_at, _Bound(self._position(change.revision), change)) for change in self._history.order]
        unreached = []
        for call in calls:
            executed_revision = self._executed.get(call.number)
            if executed_revision is not None:
                unreached.append((call.began_at, _Bound(self._position(executed_revision), call)))
            revision = executed_revision or call.revision
            if call.outcome == OK and revision is not None:
                reached.append((call.ended_at, _Bound(self._position(revision), call)))
        reached_times, floors = _running(max, reached, _Bound(0, "the start"))
        # With negated times, the same search finds the writes that began after a given time.
        negated = [(-seconds, bound) for seconds, bound in unreached]
        unreached_times, ceilings = _running(min, negated, _Bound(len(self.states), "the end"))
        for call in calls:
            floor = floors[bisect_left(reached_times, call.began_at)]
            if call.number in self._executed:
                if self._position(self._executed[call.number]) <= floor.position:
                    yield f"write too early: {call} began after {floor.evidence}, but is not ordered after it"
            elif call.outcome == OK and call.kind != "watch":
                yield from self._check_read(call, floor, ceilings[bisect_left(unreached_times, -call.ended_at)])

    def _check_read(self, call: Call, floor: _Bound, ceiling: _Bound) -> Iterator[str]:
        positions = range(floor.position, ceiling.position)
        if call.revision is not None:
            positions = [position for position in positions if position == self._position(call.revision)]
        if any(_explains(self.states[position], call) for position in positions):
            return
        is_write = call.result is not None and (call.put or call.kind == "increment")
        rule = "lost write" if is_write else "impossible result"
        yield f"{rule}: no state explains {call}, which began after {floor.evidence}, and ended before {ceiling.evidence}"


def _running(choose, bounds: list[tuple[float, _Bound]], initial: _Bound) -> tuple[list[float], list[_Bound]]:
    """Return the sorted times, and for each number of these times, the bound that `choose` picks among so many."""
    bounds = sorted(bounds, key=lambda timed: timed[0])

    def stronger(one: _Bound, other: _Bound) -> _Bound:
        return choose(one, other, key=lambda bound: bound.position)

    return [seconds for seconds, _ in bounds], list(accumulate((bound for _, bound in bounds), stronger, initial=initial))
