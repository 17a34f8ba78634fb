"""`Follower`: keeps a copy of all keys with a prefix current. Both kinds of mirror are built on it.

It reads the keys at one revision, and watches them from there. Whatever happens to the nodes later, it keeps its copy and tries
again. A revision alone does not identify a state: a node may have been put back to an earlier copy of its directory. So after
each lost connection, the copy is compared with the keys of its revision.

It can also begin with the keys of a parent process or of a cache. They are shown until the first reading replaces them.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from itertools import count
from math import inf
from threading import Lock
from types import TracebackType
from typing import TYPE_CHECKING, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from hraft import limits
from hraft.client.calls import Calls
from hraft.client.drivers.interface import NoThread
from hraft.client.errors import BadResponse, ClientError, Closed, Compacted, Refused, Unavailable
from hraft.client.mirrors.cache import Cache, Pairs, Position, State, name_of
from hraft.client.mirrors.change_queue import ChangeQueue
from hraft.client.results import Change, Event, Page
from hraft.client.routing.clusters import has_same_ids
from hraft.client.routing.scope import CLIENT_REFUSED_SECONDS, RELEASED, Scope
from hraft.client.transactions import to_bytes
from hraft.client.watch import Watch
from hraft.client.wire.encoding import Pair, prefix_query, query_of, read_page
from hraft.client.wire.messages import Request, error_from

if TYPE_CHECKING:
    from typing_extensions import Self

#: The pause after the cluster has refused a mirror, which only an operator can change, and after an unexpected error.
MIRROR_REFUSED_SECONDS = 10.0
#: A mirror with a cache waits at most so long for a node before it begins without one.
CACHE_START_SECONDS = 3.0
#: How long a write of the cache waits for a change of the copy to end. A validator may close its mirror in the middle of one.
_GUARD_SECONDS = 2.0
#: How long `close` of a blocking mirror waits for the disk.
_LAST_WRITE_SECONDS = 10.0
#: A watch that connects within this time after a reading continues it without a comparison. No node restarts so fast.
_CONTINUED_SECONDS = 0.2
#: With more keys than this, `sync` first asks whether it has to read them.
_FEW_KEYS_COUNT = 100
NOT_BEGUN = "the mirror is empty before it begins: use it within `async with client.mirror(...) as ...:`"

OnChange: TypeAlias = Callable[[Change], object]


class _Reading(Struct, frozen=True):
    """All keys at a revision. `serial` orders readings by their beginning, when the copy had `known_revision`."""

    pairs: Pairs
    revision: int
    cluster: str | None
    began_at: float
    serial: int
    known_revision: int


class Follower:
    """What all mirrors have. Subclasses show the copy to the program."""

    def __init__(
        self,
        client: Calls,
        prefix: str | bytes,
        on_change: OnChange | None,
        start_timeout_seconds: float,
        cache: str | None = None,
    ) -> None:
        import_module("logging")  # Otherwise the program would not learn why its content is old.
        #: A program may start before its cluster does.
        self._scope = client._scope.child(refused_seconds=inf)
        self._client = client._scoped(self._scope)
        self._caller = client._caller
        self._driver = self._scope.driver
        self._prefix = to_bytes(prefix, "a prefix")
        self._display_prefix = self._prefix.decode("utf-8", "backslashreplace")
        self._start_timeout_seconds = start_timeout_seconds
        self._changes = ChangeQueue(self._scope, on_change, f"on_change of the mirror of {self._display_prefix!r}")
        #: None before the start. A revision that changes several keys replaces it, so that no reader sees half of them.
        self._pairs: Pairs | None = None
        self._revision = 0
        self._cluster: str | None = None
        self._serials = count(1)
        self._last_serial = 0
        self._confirmed_at = float("-inf")
        self._watch: Watch | None = None
        #: The tasks that were started to follow. Only the first one does.
        self._followers: list[object] = []
        #: Set when a first reading in the background has ended, and why the cluster has refused it.
        self._attempted = self._driver.latch()
        self._refusal: ClientError | None = None
        #: `sync` changes the copy in another thread. Nothing is awaited while this is held, and no signal handler runs.
        self._guard = Lock()
        self._cache = None if cache is None else Cache(self._scope, cache, self._prefix, self._state_for_cache, self._locate)
        #: Set when it is known whether the mirror begins with its cache.
        self._cache_tried = self._driver.latch()
        #: The state in the cache, until then.
        self._cached: State | None = None
        self._is_cache_missing = self._has_inherited = False

    @property
    def age_seconds(self) -> float:
        """The time since a node has confirmed that the mirror is current. Without changes, that happens every 15 s."""
        return self._driver.seconds() - self._last_confirmed_at

    @property
    def revision(self) -> int:
        """The revision of the content that the program sees. It has every write to the prefix up to this one."""
        if self._pairs is None:
            raise RuntimeError(NOT_BEGUN)
        return self._revision

    async def sync(self) -> None:
        """Return when the mirror has every write that was acknowledged before. Raises Unavailable, Refused, Closed.

        This usually reads all keys again.
        """
        await self._sync(self._caller.deadline())

    async def __aenter__(self) -> Self:
        deadline = self._driver.seconds() + self._start_timeout_seconds
        if not await self._begin_with_cache():
            await self._read_or_find_cache(deadline)
        self._show_all()
        self._check_start()
        self._start()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if (cache := self._stop()) is not None:
            await cache.write()

    def close(self) -> None:
        """Stop following the changes. The content remains."""
        if (cache := self._stop()) is not None:
            self._driver.shielded(cache.write_here, _LAST_WRITE_SECONDS)

    def _stop(self) -> Cache | None:
        """Stop all work in the background. The first time, return the cache, which may lack the last changes."""
        self._scope.end(RELEASED)
        return self._cache if self._client._last_steps.pop(self._cache, None) else None

    async def _close_with_client(self, _: Calls) -> None:
        self.close()

    # --- for subclasses --------------------------------------------------------------------------

    def _show(self, state: State, events: list[Event], is_behind: bool) -> tuple[int, list[Event]]:
        """Called with each new state, and how it differs from the last one. Return a revision and its events for `on_change`.

        `is_behind` says that another message has arrived already. The next change may modify `state.pairs`.
        """
        return state.position.revision, events

    def _show_all(self) -> None:
        """Show the states that `_show` has put off."""

    def _adopt(self, state: State) -> str | None:
        """Called with the state of the cache. Show it, or return why the program cannot begin with it."""
        return None

    def _good_state(self) -> State | None:
        """Return a copy of the state that the program sees."""
        pairs = self._pairs
        return None if pairs is None else State(pairs.copy(), Position(self._cluster, self._revision), self._last_confirmed_at)

    def _report(self) -> None:
        """Called after `_show`, when code of the program may run: a handler of the log may read the mirror, too."""
        self._changes.deliver()

    def _inherit(self, parent: Self) -> None:
        """After a fork, begin with what the mirror of the parent shows.

        A thread of the parent may have stopped anywhere, even with the guard. So the keys may be ahead of their revision.
        """
        if (state := parent._good_state()) is not None:
            self._begin_with(replace(state, confirmed_at=parent._last_confirmed_at))
            self._has_inherited = True

    def _check_start(self) -> None:
        """Raise an exception if the program cannot begin with the present state."""

    @property
    def _content(self) -> Pairs:
        if self._pairs is None:
            raise RuntimeError(NOT_BEGUN)
        return self._pairs

    @property
    def _last_confirmed_at(self) -> float:
        watch = self._watch  # Another thread may replace it.
        return max(self._confirmed_at, float("-inf") if watch is None else watch._confirmed_at)

    @property
    def _has_read(self) -> bool:
        """Whether the keys are from a node, and not from a parent process or the cache."""
        return self._last_serial > 0

    def _is_cut_off(self, seconds: float) -> bool:
        """Return whether the mirror has looked for a node in vain for so long."""
        since = None if (watch := self._watch) is None else watch._disconnected_since
        return since is not None and self._driver.seconds() - since > seconds and self._caller.last_error is not None

    # --- the cache -------------------------------------------------------------------------------

    async def _begin_with_cache(self, has_waited: bool = False) -> bool:
        """If the cache has keys, take those of a node that responds soon, or else these. Return whether there are keys now."""
        if self._cache is None or self._pairs is not None:
            return False
        deadline = min(self._caller.deadline(), self._caller.deadline(min(CACHE_START_SECONDS, self._start_timeout_seconds)))
        outage = problem = None
        try:
            found = await self._cache.read()
            self._is_cache_missing = found is None
            self._cached, problem = (found, None) if isinstance(found, State) else (None, found)
            try:
                if found is not None:
                    if has_waited:
                        raise Unavailable(self._caller.last_error or "no response")
                    self._take(await self._read(deadline, scope=self._scope.child(refused_seconds=0)))
            except (Unavailable, BadResponse) as error:
                outage = error
                with self._guard:
                    self._scope.check()
                    if self._cached is not None and (problem := self._adopt(self._cached)) is None:
                        self._begin_with(self._cached)
                        self._attempted.set()
        finally:
            self._cached = None
            self._cache_tried.set()
        # Only now, because a handler of the log may read the mirror.
        prefix, path = self._display_prefix, self._cache.path
        if problem is not None:
            self._scope.log.write("warning", "the mirror of %r ignores the cache %s: %s", prefix, path, problem)
        elif outage is not None:
            text = "the mirror of %r begins with the cache %s, whose age is %.0f s: %s"
            self._scope.log.write("warning", text, prefix, path, self.age_seconds, outage)
        return self._pairs is not None

    async def _read_or_find_cache(self, deadline: float) -> None:
        """Take the keys of a node. A mirror without keys begins with its cache if another process writes that meanwhile."""
        if self._is_cache_missing and self._cache is not None and self._pairs is None:
            scope = self._scope.child()
            try:
                with suppress(NoThread):
                    self._driver.start(partial(_end_when_written, scope, self._cache))
                return self._take(await self._read(deadline, scope=scope))
            except Closed:
                self._scope.check()
            finally:
                scope.end(RELEASED)
            if await self._begin_with_cache(has_waited=True):
                return None
        return self._take(await self._read(deadline))

    def _begin_with(self, state: State) -> None:
        self._cluster, self._revision = state.position
        self._confirmed_at, self._pairs = state.confirmed_at, state.pairs

    def _state_for_cache(self) -> State | None:
        if not self._has_read or not self._guard.acquire(timeout=_GUARD_SECONDS):
            return None
        try:
            return self._good_state()
        finally:
            self._guard.release()

    def _note_change(self) -> None:
        if self._cache is not None:
            self._cache.note_change()

    # --- reading ---------------------------------------------------------------------------------

    async def _sync(self, deadline: float) -> None:
        known_revision, is_current = self._revision, False
        if len(self._content) > _FEW_KEYS_COUNT and self._has_read:
            cluster, revision = await self._locate(deadline)
            self._scope.check()
            is_current = cluster == self._cluster and known_revision <= revision <= self._revision
        if not is_current:
            self._take(await self._read(deadline, scope=self._scope.child(refused_seconds=CLIENT_REFUSED_SECONDS)))
        self._show_all()

    async def _locate(self, deadline: float | None = None) -> Position:
        """Return the present position of the store."""
        until = self._caller.deadline(CACHE_START_SECONDS) if deadline is None else deadline
        page, cluster = await self._page(
            [("count_only", None)], until, None, self._scope.child(refused_seconds=CLIENT_REFUSED_SECONDS)
        )
        return Position(cluster, page.revision)

    async def _read(self, deadline: float, revision: int | None = None, scope: Scope | None = None) -> _Reading:
        """Return all keys at a revision, by default the latest one."""
        began = self._driver.seconds(), next(self._serials), self._revision
        while True:
            limit: list[Pair] = [("limit", str(limits.PAGE_KEYS_COUNT))]
            page, cluster = await self._page(limit, deadline, revision, scope)
            pairs = {self._name(pair.key): pair for pair in page.pairs}
            first_revision, page_cluster = page.revision, cluster
            try:
                while page.next is not None and page_cluster == cluster:
                    page, page_cluster = await self._page([*limit, ("after", page.next)], deadline, first_revision, scope)
                    pairs.update({self._name(pair.key): pair for pair in page.pairs})
            except Refused as error:
                if revision is not None or not _is_other_history(error):
                    raise
            else:
                if page_cluster == cluster:
                    return _Reading(pairs, first_revision, cluster, *began)

    async def _page(
        self, query: list[Pair], deadline: float, revision: int | None, scope: Scope | None
    ) -> tuple[Page, str | None]:
        """Return a page and its cluster. A node of hraft 0.2 returns the latest keys in place of those at `revision`."""
        earlier: list[Pair] = [] if revision is None else [("revision", str(revision))]
        request = Request("GET", "/v1/kv", query_of([*prefix_query(self._prefix), *query, *earlier]))
        response = await self._caller.call(request, deadline, scope=scope or self._scope)
        if response.status < 300:
            return read_page(response.body, None), response.cluster
        error = error_from(response)
        if earlier and isinstance(error, Refused) and error.code == "bad_request":
            return await self._page(query, deadline, None, scope)
        raise error

    def _name(self, key: bytes) -> str:
        return name_of(key, self._prefix)

    # --- following -------------------------------------------------------------------------------

    def _start(self) -> None:
        """Follow the changes in the background, after a first reading if there was none."""
        self._scope.add(self._attempted.set)
        self._scope.add(self._cache_tried.set)
        if not self._followers and self._scope.reason is None:
            if self._cache is not None:
                self._client._last_steps[self._cache] = self._close_with_client
            self._driver.start(self._keep_following)

    @property
    def _survived_errors(self) -> tuple[type[BaseException], ...]:
        # In a thread, only a validator or a handler of the log raises SystemExit. In an event loop, a signal handler may.
        return (Exception, SystemExit) if self._driver.is_blocking else (Exception,)

    async def _keep_following(self) -> None:
        """Follow until the mirror is closed. After an unexpected error, begin again with all keys."""
        self._followers.append(own := object())
        if self._followers[0] is not own:
            return
        survived = self._survived_errors
        must_read = not self._has_read
        while self._scope.reason is None:
            try:
                await self._follow(must_read)
            except survived:
                if self._scope.reason is not None:  # Twisted's CancelledError is an Exception.
                    return
                with suppress(*survived):
                    self._scope.log.write("exception", "the mirror of %r has failed, and begins again", self._display_prefix)
            must_read = True
            await self._scope.pause(MIRROR_REFUSED_SECONDS)

    async def _follow(self, must_read: bool) -> None:
        read_at = self._driver.seconds()
        while self._scope.reason is None:
            try:
                if must_read:
                    if self._cache_tried.is_set() or not await self._begin_with_cache() or not self._has_read:
                        await self._read_or_find_cache(inf)
                    if not self._has_read:  # It has found the cache.
                        continue
                    must_read, read_at = False, self._driver.seconds()
                if self._cache is not None:
                    self._cache.start()
                await self._watch_changes(read_at)
            except Closed:
                return
            except Unavailable:
                pass  # The reason is logged already.
            except (Refused, BadResponse) as error:
                if isinstance(error, Refused) and _is_other_history(error):
                    self._scope.log.write("info", "the mirror of %r reads all keys again: %s", self._display_prefix, error)
                    must_read = True
                    continue
                words = "the mirror of %r no longer follows changes: %s; it keeps trying"
                self._scope.log.write("warning", words, self._display_prefix, error)
                self._refusal = error
                self._attempted.set()
                await self._scope.pause(MIRROR_REFUSED_SECONDS)

    async def _watch_changes(self, read_at: float) -> None:
        """Apply changes until the watch ends."""

        async def compare() -> None:
            if watch._has_connected or self._driver.seconds() - read_at > _CONTINUED_SECONDS:
                await self._compare(watch)

        with self._guard:
            watch = self._client.watch(prefix=self._prefix, since=self._revision, reconnect_timeout_seconds=float("inf"))
            watch._cluster, watch._on_connected, watch._scope.is_background = self._cluster, compare, True
            self._watch = watch
        try:
            async for change in watch:
                self._apply(watch, change)
        finally:
            watch.close()
            self._confirmed_at = max(self._confirmed_at, watch._confirmed_at)

    async def _compare(self, watch: Watch) -> None:
        """Raise Refused unless the store had the content of the copy at its revision."""
        with self._guard:
            if watch is self._watch:
                self._revision = max(self._revision, watch.revision or 0)
            pairs, revision = self._pairs, self._revision
        if revision and (await self._read(float("inf"), revision, self._scope.child(is_background=True))).pairs != pairs:
            raise Compacted(f"the store has other keys than it had at revision {revision}", "compacted")

    # --- changing the copy -----------------------------------------------------------------------

    def _take(self, reading: _Reading) -> None:
        """Replace the copy, unless it is newer than the reading. Raises Closed."""
        abandoned = None
        with self._guard:
            self._scope.check()  # The response may have arrived just before `close`.
            if reading.serial < self._last_serial:
                return
            had_read, self._last_serial = self._has_read, reading.serial
            self._confirmed_at = max(self._confirmed_at, reading.began_at)
            is_new, is_other_cluster = not had_read, not has_same_ids(self._cluster, reading.cluster)
            if reading.cluster != self._cluster or reading.revision < reading.known_revision:
                abandoned, self._watch, is_new = self._watch, None, True
            elif reading.revision < self._revision:
                return
            is_first, position = self._pairs is None, Position(reading.cluster, reading.revision)
            revision, events = reading.revision, difference(self._pairs or {}, reading.pairs, reading.revision)
            if events or is_first or not had_read:
                is_new = True
                revision, events = self._show(State(reading.pairs, position, reading.began_at), events, False)
            self._pairs, self._revision, self._cluster = reading.pairs, reading.revision, reading.cluster
            self._changes.add(revision, [] if is_first else events)
            if self._cache is not None:
                self._cache.note_present(position, reading.began_at)
        self._attempted.set()  # Before the report: a handler of the log that reads the mirror would wait for its own thread.
        if abandoned is not None:
            abandoned.close()
        if is_other_cluster:
            text = "the mirror of %r has found another cluster, and replaces its content by the %d keys of that"
            self._scope.log.write("warning", text, self._display_prefix, len(reading.pairs))
        if is_new:
            self._note_change()
        self._report()

    def _apply(self, watch: Watch, change: Change) -> None:
        """Apply the changes of one revision, except for those that the copy already has."""
        with self._guard:
            # The change may have arrived just before `close`.
            if watch is not self._watch or change.revision <= self._revision or self._scope.reason is not None:
                return
            pairs = self._content
            events = []
            for event in change.events:
                known = pairs.get(self._name(event.key))
                # The later pages of a node of hraft 0.2 are ahead of the first.
                if event.record is not None if known is None else known.mod_revision < event.mod_revision:
                    events.append(replace(event, previous=known))
            if len(events) > 1:
                pairs = pairs.copy()
            for event in events:
                if event.record is None:
                    pairs.pop(self._name(event.key), None)
                else:
                    pairs[self._name(event.key)] = event.record
            revision = change.revision
            if events:
                state = State(pairs, Position(self._cluster, revision), watch._confirmed_at)
                revision, events = self._show(state, events, b"\n" in watch._buffer)
            self._pairs, self._revision = pairs, change.revision
            self._changes.add(revision, events)
        self._note_change()
        self._report()


async def _end_when_written(scope: Scope, cache: Cache) -> None:
    while scope.reason is None:
        await scope.pause(CACHE_START_SECONDS)
        if scope.reason is None and isinstance(await cache.read(), State):
            scope.end(RELEASED)


def difference(old: Pairs, new: Pairs, revision: int) -> list[Event]:
    """Return the events that lead from some keys to those of a revision."""
    puts = [Event("put", pair.key, pair.mod_revision, pair, old.get(name)) for name, pair in new.items() if pair != old.get(name)]
    return puts + [Event("delete", pair.key, revision, None, pair) for name, pair in old.items() if name not in new]


def _is_other_history(error: Refused) -> bool:
    """Return whether the store no longer has a revision, or never had it."""
    return isinstance(error, Compacted) or error.code == "bad_revision"
