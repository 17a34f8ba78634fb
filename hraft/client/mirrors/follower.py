"""`Follower`: keeps a copy of all keys with a prefix current. Each mirror has one.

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
from operator import attrgetter
from threading import Lock
from typing import TYPE_CHECKING, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from hraft import limits
from hraft.client.calls import Calls, ScopedCalls
from hraft.client.drivers.interface import NoThread
from hraft.client.errors import BadResponse, ClientError, Closed, Compacted, Refused, Unavailable
from hraft.client.mirrors import open_mirrors
from hraft.client.mirrors.cache import Cache, Pairs, Position, State, name_of
from hraft.client.mirrors.change_queue import ChangeQueue
from hraft.client.results import Change, Event, Page
from hraft.client.routing.clusters import has_same_ids
from hraft.client.routing.scope import CLIENT_REFUSED_SECONDS, RELEASED, Scope
from hraft.client.transactions import to_bytes
from hraft.client.watch_stream import WatchStream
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
#: A watch that connects within this time after a reading continues the reading without a comparison. No node restarts so fast.
_CONTINUED_SECONDS = 0.2
#: The limit is longer if no attempt of the client has failed since the reading, because TLS on a busy machine makes a watch slow.
#: A restart nearly always causes a failed attempt. The exceptions are a paused client and a proxy that holds the connection.
_CONTINUED_WITHOUT_FAILURE_SECONDS = 5.0
#: The pause after a cancellation. An event loop that is ending cancels all tasks, and must not get a new one.
_RESTART_SECONDS = 1.0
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
    """The copy of a plain mirror. A subclass can show something else to the program."""

    def __init__(
        self,
        client: ScopedCalls,
        prefix: str | bytes,
        on_change: OnChange | None,
        start_timeout_seconds: float,
        cache: str | None = None,
    ) -> None:
        import_module("logging")  # Otherwise the program would not learn why its content is old.
        #: A program may start before its cluster does.
        self.scope = client.scope.child(refused_seconds=inf)
        self._client = client.within(self.scope)
        self.caller = client.caller
        self._driver = self.scope.driver
        self._prefix = to_bytes(prefix, "a prefix")
        self.display_prefix = self._prefix.decode("utf-8", "backslashreplace")
        self.start_timeout_seconds = start_timeout_seconds
        self._changes = ChangeQueue(self.scope, on_change, f"on_change of the mirror of {self.display_prefix!r}")
        #: Whether its work has an effect even if the program never reads it.
        self.has_callback, self.is_noticed = on_change is not None, on_change is not None or cache is not None
        #: None before the start. A revision that changes several keys replaces it, so that no reader sees half of them.
        self.pairs: Pairs | None = None
        self._revision = 0
        self._cluster: str | None = None
        self._serials = count(1)
        self._last_serial = 0
        self._confirmed_at = float("-inf")
        self._watch: WatchStream | None = None
        #: The tasks that were started to follow. Only the first one does.
        self.followers: list[object] = []
        #: Set when a first reading in the background has ended, and why the cluster has refused it.
        self.attempted = self._driver.latch()
        self.refusal: ClientError | None = None
        #: `sync` changes the copy in another thread. Nothing is awaited while this is held, and no signal handler runs.
        self._guard = Lock()
        self.cache = None if cache is None else Cache(self.scope, cache, self._prefix, self._state_for_cache, self._locate)
        #: Set when it is known whether the mirror begins with its cache.
        self.cache_tried = self._driver.latch()
        #: The state in the cache, until then.
        self._cached: State | None = None
        self._is_cache_missing = self.has_inherited = False
        #: Whether the inherited keys are from a parent that did not follow changes, so that the cache may be newer.
        self.has_old_content = False

    def __repr__(self) -> str:
        return f"<mirror of {self.display_prefix!r}: {self.pairs and self.sorted_content()}>"

    @property
    def age_seconds(self) -> float:
        """The time since a node has confirmed that the mirror is current. Without changes, that happens every 15 s."""
        return self._driver.seconds() - self.last_confirmed_at

    @property
    def revision(self) -> int:
        """The revision of the content that the program sees. It has every write to the prefix up to this one."""
        if self.pairs is None:
            raise RuntimeError(NOT_BEGUN)
        return self._revision

    async def begin(self) -> None:
        """Get the first content, and follow the changes from there."""
        await self.load(self._driver.seconds() + self.start_timeout_seconds)
        self.check_start()
        self.start()

    async def load(self, deadline: float) -> None:
        """Read all keys once. A mirror without content can take them from its cache instead."""
        if not await self._begin_with_cache():
            await self._read_or_find_cache(deadline)
        self._show_all()

    async def end(self) -> None:
        """Like `close`, without blocking an event loop for the cache."""
        if (cache := self._stop()) is not None:
            await cache.write()

    def close(self) -> None:
        """Stop following the changes. The content remains."""
        if (cache := self._stop()) is not None:
            self._driver.shielded(cache.write_here, _LAST_WRITE_SECONDS)

    def _stop(self) -> Cache | None:
        """Stop all work in the background. The first time, return the cache, which may lack the last changes."""
        self.scope.end(RELEASED)
        return self.cache if self._client.last_steps.pop(self.cache, None) else None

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

    def good_state(self) -> State | None:
        """Return a copy of the state that the program sees."""
        pairs = self.pairs
        return None if pairs is None else State(pairs.copy(), Position(self._cluster, self._revision), self.last_confirmed_at)

    def _report(self) -> None:
        """Called after `_show`, when code of the program may run: a handler of the log may read the mirror, too."""
        self._changes.deliver()

    def inherit(self, parent: Self) -> None:
        """After a fork, begin with what the mirror of the parent shows.

        A thread of the parent may have stopped anywhere, even with the guard. So the keys may be ahead of their revision.
        """
        if (state := parent.good_state()) is not None:
            self._begin_with(replace(state, confirmed_at=parent.last_confirmed_at))
            self.has_inherited = True

    def begin_empty(self) -> None:
        """Begin without keys, and without asking a node."""
        self._take(_Reading({}, 0, None, self._driver.seconds(), 0, 0))

    def check_start(self) -> None:
        """Raise an exception if the program cannot begin with the present state."""

    @property
    def content(self) -> Pairs:
        """The keys by their names. The next change may modify the result."""
        if self.pairs is None:
            raise RuntimeError(NOT_BEGUN)
        return self.pairs

    def sorted_content(self) -> Pairs:
        """Return a copy of the content in the byte order of its keys, so that the order is the same in each process.

        `content` has new keys at its end, because sorting them into place would make each change slow in a large mirror.
        """
        pairs = self.content.copy()
        keys = list(map(attrgetter("key"), pairs.values()))
        if keys == sorted(keys):
            return pairs
        return dict(sorted(pairs.items(), key=lambda item: item[1].key))

    @property
    def last_confirmed_at(self) -> float:
        """When a node has last confirmed that the copy is current."""
        watch = self._watch  # Another thread may replace it.
        return max(self._confirmed_at, float("-inf") if watch is None else watch.confirmed_at)

    @property
    def has_read(self) -> bool:
        """Whether the keys are from a node, and not from a parent process or the cache."""
        return self._last_serial > 0

    def is_cut_off(self, seconds: float) -> bool:
        """Return whether the mirror has looked for a node in vain for so long."""
        since = None if (watch := self._watch) is None else watch.disconnected_since
        return since is not None and self._driver.seconds() - since > seconds and self.caller.last_error is not None

    # --- the cache -------------------------------------------------------------------------------

    async def _begin_with_cache(self, has_waited: bool = False) -> bool:
        """If the cache has keys, take those of a node that responds soon, or else these. Return whether there are keys now."""
        if self.cache is not None and self.has_old_content:
            self.has_old_content = False
            await self._take_newer_cache(self.cache)
        if self.cache is None or self.pairs is not None:
            return False
        deadline = min(self.caller.deadline(), self.caller.deadline(min(CACHE_START_SECONDS, self.start_timeout_seconds)))
        outage = problem = None
        try:
            found = await self.cache.read()
            self._is_cache_missing = found is None
            self._cached, problem = (found, None) if isinstance(found, State) else (None, found)
            try:
                if found is not None:
                    if has_waited:
                        raise Unavailable(self.caller.last_error or "no response")
                    self._take(await self._read(deadline, scope=self.scope.child(refused_seconds=0)))
            except (Unavailable, BadResponse) as error:
                outage = error
                with self._guard:
                    self.scope.check()
                    if self._cached is not None and (problem := self._adopt(self._cached)) is None:
                        self._begin_with(self._cached)
                        self.attempted.set()
        finally:
            self._cached = None
            self.cache_tried.set()
        # Only now, because a handler of the log may read the mirror.
        prefix, path = self.display_prefix, self.cache.path
        if problem is not None:
            self.scope.log.write("warning", "the mirror of %r ignores the cache %s: %s", prefix, path, problem)
        elif outage is not None:
            text = "the mirror of %r begins with the cache %s, whose age is %.0f s: %s"
            self.scope.log.write("warning", text, prefix, path, self.age_seconds, outage)
        return self.pairs is not None

    async def _take_newer_cache(self, cache: Cache) -> None:
        """Replace the inherited keys by those of the cache if other workers have written a later revision there."""
        found = await cache.read()
        if isinstance(found, State) and found.position.cluster == self._cluster and found.position.revision > self._revision:
            # The serial number 0 means that the keys are not from a node.
            self._take(_Reading(found.pairs, found.position.revision, self._cluster, found.confirmed_at, 0, self._revision))

    async def _read_or_find_cache(self, deadline: float) -> None:
        """Take the keys of a node. A mirror without keys begins with its cache if another process writes that meanwhile."""
        if self._is_cache_missing and self.cache is not None and self.pairs is None:
            scope = self.scope.child()
            try:
                with suppress(NoThread):
                    self._driver.start(partial(_end_when_written, scope, self.cache))
                return self._take(await self._read(deadline, scope=scope))
            except Closed:
                self.scope.check()
            finally:
                scope.end(RELEASED)
            if await self._begin_with_cache(has_waited=True):
                return None
        return self._take(await self._read(deadline))

    def _begin_with(self, state: State) -> None:
        self._cluster, self._revision = state.position
        self._confirmed_at, self.pairs = state.confirmed_at, state.pairs

    def _state_for_cache(self) -> State | None:
        if not self.has_read or not self._guard.acquire(timeout=_GUARD_SECONDS):
            return None
        try:
            return self.good_state()
        finally:
            self._guard.release()

    def _note_change(self) -> None:
        if self.cache is not None:
            self.cache.note_change()

    # --- reading ---------------------------------------------------------------------------------

    async def sync(self, deadline: float) -> None:
        """Return when the copy has every write that was acknowledged before."""
        known_revision, is_current = self._revision, False
        if len(self.content) > _FEW_KEYS_COUNT and self.has_read:
            cluster, revision = await self._locate(deadline)
            self.scope.check()
            is_current = cluster == self._cluster and known_revision <= revision <= self._revision
        if not is_current:
            self._take(await self._read(deadline, scope=self.scope.child(refused_seconds=CLIENT_REFUSED_SECONDS)))
        self._show_all()

    async def _locate(self, deadline: float | None = None) -> Position:
        """Return the present position of the store."""
        until = self.caller.deadline(CACHE_START_SECONDS) if deadline is None else deadline
        page, cluster = await self._page(
            [("count_only", None)], until, None, self.scope.child(refused_seconds=CLIENT_REFUSED_SECONDS)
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
        response = await self.caller.call(request, deadline, scope=scope or self.scope)
        if response.status < 300:
            return read_page(response.body, None), response.cluster
        error = error_from(response)
        if earlier and isinstance(error, Refused) and error.code == "bad_request":
            return await self._page(query, deadline, None, scope)
        raise error

    def _name(self, key: bytes) -> str:
        return name_of(key, self._prefix)

    # --- following -------------------------------------------------------------------------------

    def start(self, delay_seconds: float = 0.0) -> None:
        """Follow the changes in the background, after a first reading if there was none. A second call can be earlier."""
        self.scope.add(self.attempted.set)
        self.scope.add(self.cache_tried.set)
        if not self.followers and self.scope.reason is None:
            open_mirrors.add(self.scope, self.display_prefix)
            if self.cache is not None:
                self._client.last_steps[self.cache] = self._close_with_client
            self._driver.start(self._keep_following, delay_seconds)

    @property
    def _survived_errors(self) -> tuple[type[BaseException], ...]:
        # In a thread, only a validator or a handler of the log raises SystemExit. In an event loop, a signal handler may.
        return (Exception, SystemExit) if self._driver.is_blocking else (Exception,)

    async def _keep_following(self) -> None:
        """Follow until the mirror is closed. If the program cancels all tasks, or ends its event loop, start again."""
        self.followers.append(own := object())
        if self.followers[0] is not own:
            return
        try:
            await self._follow_despite_errors()
        except GeneratorExit:
            raise
        except BaseException:
            if self.scope.reason is None:
                self.followers.clear()
                self.start(_RESTART_SECONDS)
            raise

    async def _follow_despite_errors(self) -> None:
        """After an unexpected error, begin again with all keys."""
        survived = self._survived_errors
        must_read = not self.has_read
        while self.scope.reason is None:
            try:
                await self._follow(must_read)
            except survived:
                if self.scope.reason is not None:  # Twisted's CancelledError is an Exception.
                    return
                with suppress(*survived):
                    self.scope.log.write("exception", "the mirror of %r has failed, and begins again", self.display_prefix)
            must_read = True
            await self.scope.pause(MIRROR_REFUSED_SECONDS)

    async def _follow(self, must_read: bool) -> None:
        read_at, failures_count = self._driver.seconds(), self.caller.failed_attempts_count
        while self.scope.reason is None:
            try:
                if must_read:
                    if self.cache_tried.is_set() or not await self._begin_with_cache() or not self.has_read:
                        await self._read_or_find_cache(inf)
                    if not self.has_read:  # It has found the cache.
                        continue
                    must_read = False
                    read_at, failures_count = self._driver.seconds(), self.caller.failed_attempts_count
                if self.cache is not None:
                    self.cache.start()
                await self._watch_changes(read_at, failures_count)
            except Closed:
                return
            except Unavailable:
                pass  # The reason is logged already.
            except (Refused, BadResponse) as error:
                if isinstance(error, Refused) and _is_other_history(error):
                    self.scope.log.write("info", "the mirror of %r reads all keys again: %s", self.display_prefix, error)
                    must_read = True
                    continue
                words = "the mirror of %r no longer follows changes: %s; it keeps trying"
                self.scope.log.write("warning", words, self.display_prefix, error)
                self.refusal = error
                self.attempted.set()
                await self.scope.pause(MIRROR_REFUSED_SECONDS)

    async def _watch_changes(self, read_at: float, failures_count: int) -> None:
        """Apply changes until the watch ends.

        `read_at` is the time of the last reading, and `failures_count` is the client's number of failed attempts at that time.
        """

        async def compare() -> None:
            has_failed = self.caller.failed_attempts_count != failures_count
            continued_seconds = _CONTINUED_SECONDS if has_failed else _CONTINUED_WITHOUT_FAILURE_SECONDS
            if watch.has_connected or self._driver.seconds() - read_at > continued_seconds:
                await self._compare(watch)

        with self._guard:
            watch = self._client.changes(prefix_query(self._prefix), self._revision, inf)
            watch.cluster, watch.on_connected, watch.scope.is_background = self._cluster, compare, True
            self._watch = watch
        try:
            while (change := await watch.next_change()) is not None:
                self._apply(watch, change)
        finally:
            watch.close()
            self._confirmed_at = max(self._confirmed_at, watch.confirmed_at)

    async def _compare(self, watch: WatchStream) -> None:
        """Raise Refused unless the store had the content of the copy at its revision."""
        with self._guard:
            if watch is self._watch:
                self._revision = max(self._revision, watch.revision or 0)
            pairs, revision = self.pairs, self._revision
        if revision and (await self._read(float("inf"), revision, self.scope.child(is_background=True))).pairs != pairs:
            raise Compacted(f"the store has other keys than it had at revision {revision}", "compacted")

    # --- changing the copy -----------------------------------------------------------------------

    def _take(self, reading: _Reading) -> None:
        """Replace the copy, unless it is newer than the reading. Raises Closed."""
        abandoned = None
        with self._guard:
            self.scope.check()  # The response may have arrived just before `close`.
            if reading.serial < self._last_serial:
                return
            had_read, self._last_serial = self.has_read, reading.serial
            self._confirmed_at = max(self._confirmed_at, reading.began_at)
            is_new, is_other_cluster = not had_read, not has_same_ids(self._cluster, reading.cluster)
            if reading.cluster != self._cluster or reading.revision < reading.known_revision:
                abandoned, self._watch, is_new = self._watch, None, True
            elif reading.revision < self._revision:
                return
            earlier = Position(self._cluster, self._revision)
            is_first, position = self.pairs is None, Position(reading.cluster, reading.revision)
            revision, events = reading.revision, difference(self.pairs or {}, reading.pairs, reading.revision)
            if events or is_first or not had_read:
                is_new = True
                revision, events = self._show(State(reading.pairs, position, reading.began_at), events, False)
            self.pairs, self._revision, self._cluster = reading.pairs, reading.revision, reading.cluster
            self._changes.add(revision, [] if is_first else events)
            if self.cache is not None and self.has_read:
                self.cache.note_present(position, reading.began_at)
        self.attempted.set()  # Before the report: a handler of the log that reads the mirror would wait for its own thread.
        if abandoned is not None:
            abandoned.close()
        if is_other_cluster:
            text = "the mirror of %r has found another cluster, and replaces its content by the %d keys of that"
            self.scope.log.write("warning", text, self.display_prefix, len(reading.pairs))
        elif position.revision < earlier.revision:
            text = (
                "the mirror of %r has gone back from revision %d of cluster %s to revision %d of cluster %s, "
                "and now has older data"
            )
            values = earlier.revision, earlier.cluster, position.revision, position.cluster
            self.scope.log.write("warning", text, self.display_prefix, *values)
        if is_new:
            self._note_change()
        self._report()

    def _apply(self, watch: WatchStream, change: Change) -> None:
        """Apply the changes of one revision, except for those that the copy already has."""
        with self._guard:
            # The change may have arrived just before `close`.
            if watch is not self._watch or change.revision <= self._revision or self.scope.reason is not None:
                return
            pairs = self.content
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
                state = State(pairs, Position(self._cluster, revision), watch.confirmed_at)
                revision, events = self._show(state, events, watch.is_behind)
            self.pairs, self._revision = pairs, change.revision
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
