"""The test oracle for the Python clients of a chaos run. It imports nothing from hraft.

The oracle needs no search, because each write has a unique number, and an observer's watch reports the order of the writes. That
order is only a proposal. The model executes the calls in it, and then every event, result, read, watch and mirror must agree
with the model and with real time. Each violation begins with the name of the rule that it breaks.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf
from typing import Any, NamedTuple

PREFIX = "programs/"
DATA = PREFIX + "data/"
COUNTER = PREFIX + "counter"
#: The queue of the lock has the keys below this name. The oldest key belongs to the holder.
LOCK = PREFIX + "lock"
#: The time to live of all leases and locks.
TTL_SECONDS = 2

OK, NOT_DONE, UNKNOWN = "ok", "not done", "unknown"
#: The results of a release, or of a block's end: it has raised LockLost, `on_lost` has reported a loss, or neither has happened.
RAISED, CALLED_BACK, RELEASED = "raised", "called back", "released"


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

    The kinds are put, put-if, txn, increment, leased-put, fenced-put, get, range, mirror, watch, revoke, acquire, is-held
    and release.
    """

    kind: str
    #: A write stores this number, and an increment adds it.
    number: int
    client: str = ""
    began_at: float = 0.0
    ended_at: float = inf
    outcome: str = UNKNOWN
    #: A write's revision, or None if its condition was false; an increment's sum; a read's records; a fencing token;
    #: the first change of a watch; or how a release has ended.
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
    #: The successive contents of each mirror of `DATA` that only its watch has updated.
    mirrors: dict[str, list[State]] = field(default_factory=dict)


def violations(history: History) -> Iterator[str]:
    """Yield each way in which the history contradicts the model. The clients must have been idle until all leases ended."""
    model = _Model(history)
    yield from model.replay()
    yield from model.check_real_time()
    yield from _check_releases(history.calls)
    for name, watch in history.watches.items():
        yield from _check_watch(name, watch, history.order)
    for name, contents in history.mirrors.items():
        yield from _check_mirror(name, contents, model.states)
    revisions = [change.revision for change in history.order]
    for call in history.calls:
        if call.kind == "watch" and call.outcome == OK:
            first = bisect_right(revisions, call.since)
            yield from _check_watch(str(call), [call.result], history.order[first : first + 1])
    if leased := sorted(key for key, record in model.states[-1].items() if record.lease is not None):
        yield f"lease never ends: {leased} still exist, although no program uses a lease or the lock any more"


def _check_releases(calls: list[Call]) -> Iterator[str]:
    """Check that a release reports a known loss, and no impossible one. In a chaos run, only an expiry takes a lock away."""
    began_at = {call.result: call.began_at for call in calls if call.kind == "acquire" and call.outcome == OK}
    known_losses = {call.fence for call in calls if call.kind == "is-held" and call.outcome == NOT_DONE}
    for call in calls:
        if call.kind != "release" or call.outcome != OK:
            continue
        if call.result == RELEASED and call.fence in known_losses:
            yield f"hidden loss: the lock was no longer held, but the program was not told in {call}"
        if call.result != RELEASED and call.ended_at < began_at[call.fence] + TTL_SECONDS:
            yield f"false loss: the lock cannot have expired before {call}"


def _check_watch(name: str, watch: list[Change], order: list[Change]) -> Iterator[str]:
    for seen, change in zip(watch, order, strict=False):
        if (seen.revision, seen.events) != (change.revision, change.events):
            yield f"wrong watch: {name} has received {seen}, but the next change was {change}"
            return
    if len(watch) != len(order):
        yield f"wrong watch: {name} has received {len(watch)} of {len(order)} changes"


def _check_mirror(name: str, contents: list[State], states: list[State]) -> Iterator[str]:
    """Check that a mirror shows only states that have existed, in their order. It may lag behind and skip some."""
    stored = [_with_prefix(state, DATA) for state in states]
    position = 0
    for content in contents:
        try:
            position = stored.index(content, position)
        except ValueError:
            if content in stored:
                yield f"wrong mirror: {name} has gone back from {stored[position]} to {content}"
            else:
                yield f"wrong mirror: {name} has shown a state that never existed, with {_differences(content, stored)}"
            return


def _differences(content: State, states: list[State]) -> str:
    """Describe how a mirror's content differs from the most similar state since the newest write that it shows."""

    def differing_keys(state: State) -> list[str]:
        return sorted(key for key in content.keys() | state.keys() if content.get(key) != state.get(key))

    revision = _newest_revision(content)
    candidates = [state for state in states if _newest_revision(state) >= revision]
    closest = min(candidates or states, key=lambda state: len(differing_keys(state)))
    return "; ".join(
        f"{key} as {content.get(key, 'missing')} instead of {closest.get(key, 'missing')}" for key in differing_keys(closest)
    )


def _newest_revision(state: State) -> int:
    return max((record.mod_revision for record in state.values()), default=0)


def _with_prefix(state: State, prefix: str) -> State:
    return {key: record for key, record in state.items() if key.startswith(prefix)}


def _holder(state: State) -> int | None:
    """Return the fencing token of the lock's holder."""
    return min((record.create_revision for key, record in state.items() if key.startswith(LOCK)), default=None)


def _is_condition_true(call: Call, state: State) -> bool:
    if call.fence is not None and call.fence != _holder(state):
        return False
    actual = {key: state[key].mod_revision if key in state else 0 for key in call.compare}
    return actual == call.compare


def _count(state: State) -> int:
    if COUNTER in state and state[COUNTER].value.isdecimal():
        return int(state[COUNTER].value)
    return 0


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
        return call.result == _with_prefix(state, call.prefix)
    if call.kind in ("acquire", "is-held"):
        return call.result == _holder(state)
    if call.kind == "revoke":
        return all(record.lease != call.lease for record in state.values())
    return call.result is None and not _is_condition_true(call, state)


class _Bound(NamedTuple):
    """Evidence that the store had reached `states[position]` at some time, or had not reached it yet."""

    position: int
    evidence: object


class _Floors:
    """The latest position that the store is known to have reached, at each time."""

    def __init__(self) -> None:
        self._times = [-inf]
        self._floors = [_Bound(0, "the start")]

    def add(self, seconds: float, bound: _Bound) -> None:
        """Add evidence, in the order of the times."""
        if bound.position > self._floors[-1].position:
            self._times.append(seconds)
            self._floors.append(bound)

    def before(self, seconds: float) -> _Bound:
        return self._floors[bisect_left(self._times, seconds) - 1]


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
        self._ended_leases: set[int] = set()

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
        if call.lease in self._ended_leases:
            yield f"write with an ended lease: revision {change.revision} comes from {call}"
        if (expected := _execute(call, state, change.revision)) != change.events:
            yield f"wrong events: expected {expected} for {call}, but got {change}"

    def _check_expiry(self, change: Change, key: str, state: State) -> Iterator[str]:
        lease = state[key].lease if key in state else None
        if lease is None:
            yield f"deleted without a call: {key} in {change}"
            return
        self._ended_leases.add(lease)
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
        """Check that each call takes effect after all that had happened when it began, and before all writes that began later.

        A call's *floor* is the latest position that the store is known to have reached when the call began. Its *ceiling* is the
        earliest position that the store cannot have reached when the call ended.
        """
        calls = sorted(self._history.calls, key=lambda call: call.ended_at)
        ceilings = self._ceilings()
        observed = _Floors()
        for change in self._history.order:
            observed.add(change.seen_at, _Bound(self._position(change.revision), change))
        returned = _Floors()
        for call in calls:
            floor = max(observed.before(call.began_at), returned.before(call.began_at), key=lambda bound: bound.position)
            if call.number in self._executed:
                position = self._position(self._executed[call.number])
                if position <= floor.position:
                    yield f"write too early: {call} began after {floor.evidence}, but is not ordered after it"
            elif call.outcome == OK and call.kind not in ("watch", "release"):
                ceiling = ceilings[call.ended_at]
                position = self._first_explanation(call, range(floor.position, ceiling.position))
                if position is None:
                    yield _unexplained(call, floor, ceiling)
                    continue
            else:
                continue
            if call.outcome == OK:
                returned.add(call.ended_at, _Bound(position, call))

    def _ceilings(self) -> dict[float, _Bound]:
        """Return the ceiling for each time at which a call has ended."""
        writes = sorted((self._by_number[number] for number in self._executed), key=lambda call: call.began_at)
        ceiling = _Bound(len(self.states), "the end")
        ceilings = {}
        for ended_at in sorted({call.ended_at for call in self._history.calls}, reverse=True):
            while writes and writes[-1].began_at > ended_at:
                write = writes.pop()
                position = self._position(self._executed[write.number])
                if position < ceiling.position:
                    ceiling = _Bound(position, write)
            ceilings[ended_at] = ceiling
        return ceilings

    def _first_explanation(self, call: Call, positions: range) -> int | None:
        """Return the first of the positions at which a call that has written nothing can get its result."""
        for position in positions:
            is_reported = call.revision is None or position == self._position(call.revision)
            if is_reported and _explains(self.states[position], call):
                return position
        return None


def _unexplained(call: Call, floor: _Bound, ceiling: _Bound) -> str:
    is_write = call.result is not None and (call.put or call.kind == "increment")
    rule = "lost write" if is_write else "impossible result"
    return f"{rule}: no state explains {call}, which began after {floor.evidence}, and ended before {ceiling.evidence}"
