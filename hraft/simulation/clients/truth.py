"""The checks of truth: what a program is told agrees with the history of the store, under any fault.

- An acknowledged write is done. After `Refused`, `Unavailable` or `LockLost`, it never is. None is done twice.
- A lease that a client holds exists. A lock has no surplus holder, and only holders write under it.
- A job that is marked as done does not run again, and a finished one keeps its lock until it is marked.
- A watch has no gap. Reads and mirrors only show states that existed, and never go back.
- Ranges, earlier revisions and each option of a write have the right result. A holder whose lock was broken writes nothing, and
  is told (`option_jobs.py`).
- Closing a client ends all its waits. Without faults, it leaves no key in the queue of a lock.
- Programs restart with the cache of a mirror, whose file they share. The file has the state of its revision, and never goes back.

A restore of an older backup undoes writes. Leases, locks and jobs from before it are not judged afterwards.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from hraft.client.errors import Closed, LockLost, Refused, Unavailable
from hraft.client.mirrors import cache_format
from hraft.client.recipes.lease_keeper import LeaseKeeper
from hraft.client.recipes.leases import Lease
from hraft.client.results import Change, KeyValue
from hraft.kv.history import Event
from hraft.kv.records import Record
from hraft.simulation.clients.history import DATA, History
from hraft.simulation.machine.trace import Violation

#: Each write has a number, by which its effect is recognized. It is the amount of an increment of a key with this prefix,
COUNTERS = DATA + b"counter/"
#: the value of a key with one of these,
VALUES = DATA + b"value/"
GUARDED = b"guarded/"
#: or the end of the name of a deleted key with this one.
DOOMED = DATA + b"doomed/"
#: The queue of the election.
CANDIDATES = b"election/leader-"


@dataclass(slots=True)
class Write:
    """One write of a program."""

    number: int
    program: str
    #: What the program was told; None while it does not know. Clear it if a result says that nothing was changed.
    is_done: bool | None = None
    times_count: int = 0
    #: For a write under a lock: whether its fence is among the holders in the store.
    holds: Callable[[], bool] | None = None


@dataclass(frozen=True, slots=True)
class _Claim:
    program: str
    lease: Lease | LeaseKeeper
    #: The name of the lock that it holds; empty for a plain lease.
    lock: str
    began_at_seconds: float


class Truth:
    """Gets what programs are told. Each broken rule is passed to `report`."""

    def __init__(self, history: History, report: Callable[[Violation], None]) -> None:
        self.acknowledged_count = 0
        self._history = history
        self._report = report
        self._writes: dict[int, Write] = {}
        self._claims: list[_Claim] = []
        #: The fence and the value of each leader that the election has had.
        self._incumbents: set[tuple[int, bytes]] = set()
        #: The revision in each file of a mirror.
        self._cached_revisions: dict[str, int] = {}
        history.listeners.append(self._applied)

    # --- writes ----------------------------------------------------------------------------------

    def new_write(self, program: str) -> Write:
        """Return a write with a new number."""
        write = self._writes[len(self._writes) + 1] = Write(len(self._writes) + 1, program)
        return write

    @contextmanager
    def outcome_of(self, write: Write) -> Iterator[None]:
        """Judge how the block with the call of a write ends."""
        try:
            yield
        except (Refused, Unavailable, LockLost, Closed) as error:
            write.is_done = False
            self._check_write(write, repr(error))
            raise
        write.is_done = write.is_done is None
        self.acknowledged_count += write.is_done
        self._check_write(write, "its result")

    def _check_write(self, write: Write, occasion: str) -> None:
        detail = f"write {write.number} of {write.program} was done {write.times_count} times, as seen at {occasion}"
        if write.times_count > 1:
            self._report(Violation("no write is done twice", detail))
        elif write.times_count and write.is_done is False:
            self._report(Violation("a write that is reported as not done is not done", detail))
        elif write.is_done and not write.times_count:
            self._report(Violation("an acknowledged write is done", detail))

    def _applied(self, events: list[Event]) -> None:
        for event in events:
            if (write := self._writes.get(_number_of(event))) is not None:
                write.times_count += 1
                self._check_write(write, f"revision {event.revision}")
                if write.holds is not None and not write.holds():
                    self._report(Violation("only a holder writes under a lock", f"write {write.number} of {write.program}"))
        if any(event.key.startswith(CANDIDATES) for event in events):
            self._incumbents.update((first.create_revision, first.value) for first in self._history.queue(CANDIDATES)[:1])
        for claim in self._standing_claims():
            if self._history.store.lease(claim.lease.id) is None:
                self._report(Violation("a lease that a client holds exists", f"lease {claim.lease.id} of {claim.program}"))

    # --- leases and locks ------------------------------------------------------------------------

    def claim(self, program: str, lease: Lease | LeaseKeeper, began_at_seconds: float, lock: str = "", limit: int = 1) -> None:
        """A program believes that it has a lease, and perhaps a lock with it, for as long as the lease says so."""
        self._claims.append(_Claim(program, lease, lock, began_at_seconds))
        holders = [claim.program for claim in self._standing_claims() if claim.lock == lock]
        if lock and len(holders) > limit:
            self._report(Violation("a lock has no surplus holder", f"{', '.join(holders)} hold {lock!r}"))

    def _standing_claims(self) -> list[_Claim]:
        self._claims = [claim for claim in self._claims if claim.began_at_seconds > self._history.undone_at_seconds]
        return [claim for claim in self._claims if claim.lease.is_held]

    def observed(self, program: str, fence_revision: int, value: bytes) -> None:
        """A program was told who leads the election."""
        if (fence_revision, value) not in self._incumbents:
            self._report(Violation("an observed leader has led", f"{program} sees {value!r} with the fence {fence_revision}"))

    # --- reads, watches and mirrors --------------------------------------------------------------

    def shown(self, rule: str, program: str, pairs: Iterable[KeyValue], position: int, prefix: bytes = DATA) -> int:
        """A program sees all keys with a prefix. Return the first state from `position` on that has had them."""
        records = {pair.key: _record_of(pair) for pair in pairs}
        for place in range(position, len(self._history.states)):
            state = self._history.states[place].records
            if records == (state if prefix == DATA else {key: state[key] for key in state if key.startswith(prefix)}):
                return place
        self._report(Violation(rule, f"{program} sees {records}, unlike any state from {self._history.states[position]} on"))
        return position

    def position_at(self, revision: int) -> int:
        """Return the place of the state that the data had at a revision."""
        return bisect_right(self._history.states, revision, key=lambda state: state.revision) - 1

    def cached(self, path: str, content: bytes) -> None:
        """A mirror has replaced its file. Here a restored cluster always has higher revisions than the old one."""
        header, lines = cache_format.split(content, DATA)
        records = {pair.key: _record_of(pair) for pair in cache_format.decode_pairs(lines)}
        if records != self._history.states[self.position_at(header.revision)].records:
            self._report(Violation("a cache has the state of its revision", f"{path} has {records} at {header.revision}"))
        if header.revision < (before := self._cached_revisions.get(path, 0)):
            self._report(Violation("a cache never goes back", f"{path} has revision {header.revision} after {before}"))
        self._cached_revisions[path] = header.revision

    def cached_position(self, path: str) -> int:
        """Return the place of the state in the file of a mirror."""
        return self.position_at(self._cached_revisions.get(path, 0))

    def watched(self, program: str, change: Change, position: int) -> None:
        """A watch that has delivered the state at `position` delivers a change."""
        events = [(event.key, event.record and _record_of(event.record)) for event in change.events]
        following = self._history.states[position + 1 : position + 2]
        if [(change.revision, events)] != [(each.revision, [(e.key, e.record) for e in each.events]) for each in following]:
            detail = f"{program} gets {change} after revision {self._history.states[position].revision}"
            self._report(Violation("a watch has no gap and no repetition", detail))


def _record_of(pair: KeyValue) -> Record:
    return Record(pair.value, pair.create_revision, pair.mod_revision, pair.version, pair.lease or 0)


def _number_of(event: Event) -> int:
    """Return the number of the write that has caused an event, or 0."""
    if event.record is None:
        return int(event.key.removeprefix(DOOMED)) if event.key.startswith(DOOMED) else 0
    if event.key.startswith(COUNTERS):
        return int(event.record.value) - (int(event.previous.value) if event.previous else 0)
    return int(event.record.value) if event.key.startswith((VALUES, DOOMED, GUARDED)) else 0
