"""`Follower`: keeps a copy of all keys with a prefix current. Both kinds of mirror are built on it.

It reads the keys at one revision, and watches them from there. Whatever happens to the nodes later, it keeps its copy and tries
again. A revision alone does not identify a state: a node may have been put back to an earlier copy of its directory. So after
each lost connection, the copy is compared with the keys of its revision.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from itertools import count
from threading import Lock
from types import TracebackType
from typing import TYPE_CHECKING, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from hraft import limits
from hraft.client.calls import Calls
from hraft.client.change_queue import ChangeQueue
from hraft.client.encoding import Pair, prefix_query, query_of, read_page
from hraft.client.errors import BadResponse, ClientError, Closed, Compacted, Refused, Unavailable
from hraft.client.messages import Request, error_from
from hraft.client.results import Change, Event, KeyValue, Page
from hraft.client.transactions import to_bytes
from hraft.client.watch import Watch

if TYPE_CHECKING:
    from typing_extensions import Self

#: The pause after the cluster has refused a mirror, which only an operator can change, and after an unexpected error.
MIRROR_REFUSED_SECONDS = 10.0
#: A watch that connects within this time after a reading continues it without a comparison. No node restarts so fast.
_CONTINUED_SECONDS = 0.2
#: With more keys than this, `sync` first asks whether it has to read them.
_FEW_KEYS_COUNT = 100
NOT_BEGUN = "the mirror is empty before it begins: use it within `async with client.mirror(...) as ...:`"

OnChange: TypeAlias = Callable[[Change], object]
Pairs: TypeAlias = dict[str, KeyValue]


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

    def __init__(self, client: Calls, prefix: str | bytes, on_change: OnChange | None, start_timeout_seconds: float) -> None:
        import_module("logging")  # Otherwise the program would not learn why its content is old.
        self._client = client
        self._caller = client._caller
        self._driver = client._caller.driver
        self._prefix = to_bytes(prefix, "a prefix")
        self._display_prefix = self._prefix.decode("utf-8", "backslashreplace")
        self._start_timeout_seconds = start_timeout_seconds
        self._changes = ChangeQueue(self._caller, on_change, f"on_change of the mirror of {self._display_prefix!r}")
        #: None before the first reading. A revision that changes several keys replaces it, so that no reader sees half of them.
        self._pairs: Pairs | None = None
        self._revision = 0
        self._cluster: str | None = None
        self._serials = count(1)
        self._last_serial = 0
        self._confirmed_at = float("-inf")
        self._watch: Watch | None = None
        self._is_following = False
        #: Set when a first reading in the background has ended, and why the cluster has refused it.
        self._attempted = self._driver.latch()
        self._refusal: ClientError | None = None
        self._stopped = self._driver.latch()
        #: `sync` changes the copy in the thread of its caller. Nothing is awaited while this is held.
        self._guard = Lock()

    @property
    def age_seconds(self) -> float:
        """The time since a node has confirmed that the mirror is current. Without changes, that happens every 15 s."""
        watch = self._watch  # Another thread may replace it.
        return self._driver.seconds() - max(self._confirmed_at, float("-inf") if watch is None else watch._confirmed_at)

    async def sync(self) -> None:
        """Return when the mirror has every write that was acknowledged before. Raises Unavailable, Refused, Closed."""
        await self._sync(self._caller.deadline())

    async def __aenter__(self) -> Self:
        self._take(await self._read(self._driver.seconds() + self._start_timeout_seconds))
        self._check_start()
        self._start()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """Stop following the changes. The content remains."""
        self._stopped.set()
        self._changes.close()
        self._caller.background_tasks.pop(self, None)
        if (watch := self._watch) is not None:
            watch.close()
        self._attempted.set()

    # --- for subclasses --------------------------------------------------------------------------

    def _show(self, pairs: Pairs, events: list[Event]) -> list[Event]:
        """Called with each new state, and how it differs from the last one. Return the events for `on_change`."""
        return events

    def _report(self) -> None:
        """Called after `_show`, when code of the program may run: a handler of the log may read the mirror, too."""
        self._changes.deliver()

    def _inherit(self, parent: Self) -> None:
        """Called after a fork, with the mirror of the parent process."""

    def _check_start(self) -> None:
        """Raise an exception if the program cannot begin with the present state."""

    @property
    def _content(self) -> Pairs:
        if self._pairs is None:
            raise RuntimeError(NOT_BEGUN)
        return self._pairs

    # --- reading ---------------------------------------------------------------------------------

    async def _sync(self, deadline: float) -> None:
        known_revision = self._revision
        if len(self._content) > _FEW_KEYS_COUNT:
            page, cluster = await self._page([("count_only", None)], deadline, is_patient=False)
            if cluster == self._cluster and known_revision <= page.revision <= self._revision:
                return
        self._take(await self._read(deadline, is_patient=False))

    async def _read(self, deadline: float, revision: int | None = None, is_patient: bool = True) -> _Reading:
        """Return all keys at a revision, by default the latest one."""
        began = self._driver.seconds(), next(self._serials), self._revision
        while True:
            limit: list[Pair] = [("limit", str(limits.PAGE_KEYS_COUNT))]
            page, cluster = await self._page(limit, deadline, revision, is_patient)
            pairs = {self._name(pair.key): pair for pair in page.pairs}
            first_revision, page_cluster = page.revision, cluster
            try:
                while page.next is not None and page_cluster == cluster:
                    page, page_cluster = await self._page([*limit, ("after", page.next)], deadline, first_revision, is_patient)
                    pairs.update({self._name(pair.key): pair for pair in page.pairs})
            except Refused as error:
                if revision is not None or not _is_other_history(error):
                    raise
            else:
                if page_cluster == cluster:
                    return _Reading(pairs, first_revision, cluster, *began)

    async def _page(
        self, query: list[Pair], deadline: float, revision: int | None = None, is_patient: bool = True
    ) -> tuple[Page, str | None]:
        """Return a page and its cluster. A node of hraft 0.2 returns the latest keys in place of those at `revision`."""
        earlier: list[Pair] = [] if revision is None else [("revision", str(revision))]
        request = Request("GET", "/v1/kv", query_of([*prefix_query(self._prefix), *query, *earlier]))
        response = await self._caller.call(request, deadline, is_patient=is_patient, stopped=self._stopped)
        if response.status < 300:
            return read_page(response.body, None), response.cluster
        error = error_from(response)
        if earlier and isinstance(error, Refused) and error.code == "bad_request":
            return await self._page(query, deadline, None, is_patient)
        raise error

    def _name(self, key: bytes) -> str:
        return key[len(self._prefix) :].decode("utf-8", "surrogateescape")

    # --- following -------------------------------------------------------------------------------

    def _start(self) -> None:
        """Follow the changes in the background, after a first reading if there was none."""
        with self._guard:
            if self._is_following or self._stopped.is_set():
                return
            self._is_following = True
        self._caller.background_tasks[self] = self.close
        try:
            self._driver.start(self._keep_following)
        except RuntimeError:  # There are too many threads. The next read of a blocking mirror tries again.
            self._is_following = False
            raise

    async def _keep_following(self) -> None:
        """Follow until the mirror is closed. After an unexpected error, begin again with all keys."""
        # In a thread, only a validator or a handler of the log raises SystemExit. In an event loop, a signal handler may.
        survived = (Exception, SystemExit) if self._driver.is_blocking else (Exception,)
        must_read = self._pairs is None
        while not self._stopped.is_set():
            try:
                await self._follow(must_read)
            except survived:
                if self._stopped.is_set() or self._caller.closed.is_set():  # Twisted's CancelledError is an Exception.
                    return
                with suppress(*survived):
                    self._caller.log.write("exception", "the mirror of %r has failed, and begins again", self._display_prefix)
            must_read = True
            await self._stopped.wait(MIRROR_REFUSED_SECONDS)

    async def _follow(self, must_read: bool) -> None:
        read_at = self._driver.seconds()
        while not self._stopped.is_set():
            try:
                if must_read:
                    self._take(await self._read(float("inf")))
                    must_read, read_at = False, self._driver.seconds()
                await self._watch_changes(read_at)
            except Closed as error:
                self._refusal = error
                self.close()
            except Unavailable:
                pass  # The reason is logged already.
            except (Refused, BadResponse) as error:
                if isinstance(error, Refused) and _is_other_history(error):
                    self._caller.log.write("info", "the mirror of %r reads all keys again: %s", self._display_prefix, error)
                    must_read = True
                    continue
                self._caller.log.write("warning", "the mirror of %r no longer follows changes: %s", self._display_prefix, error)
                self._refusal = error
                self._attempted.set()
                await self._stopped.wait(MIRROR_REFUSED_SECONDS)

    async def _watch_changes(self, read_at: float) -> None:
        """Apply changes until the watch ends."""

        async def compare() -> None:
            if watch._has_connected or self._driver.seconds() - read_at > _CONTINUED_SECONDS:
                await self._compare(watch)

        with self._guard:
            watch = self._client.watch(prefix=self._prefix, since=self._revision, reconnect_timeout_seconds=float("inf"))
            watch._cluster, watch._on_connected = self._cluster, compare
            self._watch = watch
        if self._stopped.is_set():  # Checked last, because another thread can close the mirror at any moment.
            watch.close()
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
        if revision and (await self._read(float("inf"), revision)).pairs != pairs:
            raise Compacted(f"the store has other keys than it had at revision {revision}", "compacted")

    # --- changing the copy -----------------------------------------------------------------------

    def _take(self, reading: _Reading) -> None:
        """Replace the copy, unless it is newer than the reading."""
        abandoned = None
        with self._guard:
            if reading.serial < self._last_serial:
                return
            self._last_serial = reading.serial
            self._confirmed_at = max(self._confirmed_at, reading.began_at)
            if reading.cluster != self._cluster or reading.revision < reading.known_revision:
                abandoned, self._watch = self._watch, None
            elif reading.revision < self._revision:
                return
            is_first, old, new = self._pairs is None, self._pairs or {}, reading.pairs
            events = [
                Event("put", pair.key, pair.mod_revision, pair, old.get(name))
                for name, pair in new.items()
                if pair != old.get(name)
            ]
            events += [Event("delete", pair.key, reading.revision, None, pair) for name, pair in old.items() if name not in new]
            events = self._show(new, events) if events or is_first else events
            self._pairs, self._revision, self._cluster = new, reading.revision, reading.cluster
            self._changes.add(reading.revision, [] if is_first else events)
        self._attempted.set()  # Before the report: a handler of the log that reads the mirror would wait for its own thread.
        if abandoned is not None:
            abandoned.close()
        self._report()

    def _apply(self, watch: Watch, change: Change) -> None:
        """Apply the changes of one revision, except for those that the copy already has."""
        with self._guard:
            if watch is not self._watch or change.revision <= self._revision:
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
            events = self._show(pairs, events) if events else events
            self._pairs, self._revision = pairs, change.revision
            self._changes.add(change.revision, events)
        self._report()


def _is_other_history(error: Refused) -> bool:
    """Return whether the store no longer has a revision, or never had it."""
    return isinstance(error, Compacted) or error.code == "bad_revision"
