"""Sends changes of keys to watchers. Each watcher receives every change that matches its filter, once and in order.

Watchers with equal filters form a *group*, and are sent the same bytes. When a client reads too slowly, its watcher leaves the
group and keeps only its *position*: the last revision that was sent to it. When the client reads again, the watcher receives the
missed changes from the store's history, a portion at a time, and then rejoins its group. So no watcher needs a message queue.

New changes are sent in *rounds*. A round sends a batch of revisions to all groups, and can pause after any watcher to let other
work run. During a round, watchers can leave their groups, but no watcher joins a group.

Many watchers may share one write buffer, called an *outlet*, for example a gRPC stream. When a full outlet drains, its watchers
continue one after the other.
"""

from bisect import bisect_left
from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable, Iterable, Iterator
from itertools import takewhile
from typing import Final, Protocol

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from hraft import limits
from hraft.cooperative_scheduler import CooperativeScheduler
from hraft.execution.watch_filter import WatchFilter
from hraft.http.problems import NOT_DONE, RETRY_AFTER_SECONDS, Problem, retry_later, stopping
from hraft.kv.commands import TO_THE_LAST, is_within
from hraft.kv.history import Change, Event
from hraft.steps import Steps
from hraft.time_budget import CATCH_UP_TURN_SECONDS, WATCH_TURN_SECONDS

#: The number of events (changed keys) after which a delivery round, or one portion for a lagging watcher, ends. A revision is
#: never split: a revision with more events ends its round, and is a portion of its own.
WATCH_ROUND_EVENTS_COUNT = 1000
#: The total size of the events, with their keys and values, after which a delivery round ends.
WATCH_ROUND_BYTES = 256 * 1024
#: The longest pause before the hub delivers new changes. After a delivery round, the hub waits as long as that round
#: took, up to this limit. So changes that arrive in quick succession are sent together in one round. The rounds that work off a
#: backlog follow each other without this pause.
WATCH_REST_SECONDS = 0.05
#: The number of revisions in a block. A lagging watcher can skip a whole block if none of its keys changed in that block.
WATCH_BLOCK_REVISIONS_COUNT = 256
#: With at least this many watchers, the hub indexes the changed keys of each block of revisions, so that lagging watchers can
#: skip blocks. With fewer watchers, it is cheaper for each watcher to scan the changes itself. Watchers that share a connection
#: use the index regardless of their number.
WATCH_CROWD_COUNT = 32
#: How often the hub checks for idle groups, which need a progress message, and for clients that have stopped reading.
WATCH_CHECK_SECONDS = 1.0

_log = Logger()


# --- errors -----------------------------------------------------------------------------------------


def compacted(position: int, oldest_revision: int) -> Problem:
    """Return the error for a watch whose next changes were removed from the history. The client must read the keys again."""
    kept = f"the history starts after revision {oldest_revision}, so changes since {position} are no longer available"
    detail = f"{kept}: read the keys again, and watch from the revision of that response, not from the mod_revision of a key"
    return Problem(410, "compacted", detail, oldest_revision=oldest_revision)


def unknown_revision(since: int, revision: int) -> Problem:
    """Return the error for a requested revision that does not exist yet. The client may have it from another cluster."""
    detail = f"revision {since} does not exist yet; the store is at revision {revision}"
    return Problem(400, "bad_revision", detail, revision=revision)


def too_slow(position: int) -> Problem:
    """Return the error for a client that has stopped reading its watch. The client can resume from its last revision."""
    detail = f"the client read too little in {limits.WATCH_UNREAD_SECONDS:g} s; everything up to revision {position} was sent"
    return Problem(408, "too_slow", detail)


def too_many(watchers_count: int) -> Problem:
    """Return the error for a new watch that would exceed this node's limit of watches."""
    headers = {b"Retry-After": str(RETRY_AFTER_SECONDS)}
    return Problem(429, "too_many_watchers", f"the limit of {watchers_count} watches on this node is reached", headers)


def leaderless() -> Problem:
    """Return the error for watches on a node that has lost contact with the leader, and may be partitioned.

    The error code is the same as for a node that shuts down, so clients resume their watches on another node.
    """
    seconds = limits.WATCH_LEADERLESS_SECONDS
    detail = f"no leader: this node had no contact with a leader for {seconds:g} s, and may miss changes; use another node"
    return retry_later("stopping", detail, outcome=NOT_DONE)


# --- finding the groups that watch a key ------------------------------------------------------------


class SubscriptionIndex[Found]:
    """An index that maps keys and key ranges to objects, and finds all objects whose key or range contains a given key.

    Each range is stored under a prefix that all of its keys share. A lookup examines only the ranges that are stored under a
    prefix of the given key. Adding and removing take constant time, regardless of how the ranges overlap.
    """

    def __init__(self) -> None:
        self._keys: dict[bytes, dict[Found, None]] = {}
        self._ranges: dict[bytes, dict[tuple[bytes, bytes, Found], None]] = {}
        #: The number of ranges in `_ranges` for each prefix length. A lookup only has to try these lengths.
        self._lengths: Counter[int] = Counter()

    def add(self, start: bytes, end: bytes | None, found: Found) -> None:
        """Add an object for the keys in `[start, end)`.

        If `end` is None, the range is the single key `start`. If `end` is empty, the range has no upper bound.
        """
        if end is None:
            self._keys.setdefault(start, {})[found] = None
            return
        prefix = _prefix_of(start, end)
        self._ranges.setdefault(prefix, {})[start, end, found] = None
        self._lengths[len(prefix)] += 1

    def remove(self, start: bytes, end: bytes | None, found: Found) -> None:
        """Remove an object that was added with the same arguments."""
        if end is None:
            del self._keys[start][found]
            if not self._keys[start]:
                del self._keys[start]
            return
        prefix = _prefix_of(start, end)
        del self._ranges[prefix][start, end, found]
        if not self._ranges[prefix]:
            del self._ranges[prefix]
        self._lengths[len(prefix)] -= 1
        if not self._lengths[len(prefix)]:
            del self._lengths[len(prefix)]

    def at(self, key: bytes) -> Iterator[Found]:
        """Return all objects whose key or range contains this key."""
        yield from self._keys.get(key, ())
        for length in self._lengths:
            if length <= len(key):
                for start, end, found in self._ranges.get(key[:length], ()):
                    if is_within(key, start, end):
                        yield found


def _prefix_of(start: bytes, end: bytes) -> bytes:
    """Return a prefix that all keys in `[start, end)` share.

    If the range was built to select all keys with some prefix, the result is usually that prefix.
    """
    if end == TO_THE_LAST:
        return b""
    last = end[:-1] + bytes((end[-1] - 1,)) if end[-1] else end
    differing = (place for place, (one, other) in enumerate(zip(start, last, strict=False)) if one != other)
    return last[: next(differing, len(start))]


# --- hub --------------------------------------------------------------------------------------------


_ANY_WATCH: Final = WatchFilter(b"", TO_THE_LAST)


class Store(Protocol):
    """The parts of the key-value store that a hub uses."""

    @property
    def revision(self) -> int: ...
    @property
    def oldest_revision(self) -> int: ...
    @property
    def kept_revision(self) -> int: ...
    def changes_after(self, revision: int) -> Iterable[Change]: ...
    def hold_changes(self, revision: int | None) -> None: ...


class Stream(Protocol):
    """A watcher's connection. It calls `Hub.pause_sending` when its write buffer fills, and `Hub.resume_sending` when it drains.

    A stream that shares its write buffer with other watchers calls neither method. It calls `Hub.resume_outlet` when the buffer
    drains.
    """

    @property
    def is_full(self) -> bool:
        """Whether the write buffer is full. While a method of the hub is running, only `send` may change this value."""

    def send(self, data: bytes) -> None: ...

    def end(self, last: bytes) -> None:
        """Send the final message `last` if possible, and close the stream."""


class Watcher:
    """The state of one watch: its filter (`view`), its stream, and its progress.

    All changes up to the revision `position` have been sent to the watcher. While the watcher is in a group, it has also been
    sent all changes up to the hub's position, which may be higher.
    """

    __slots__ = ("full_since_seconds", "group", "large", "outlet", "position", "stream", "view")

    def __init__(self, view: WatchFilter, position: int, stream: Stream, outlet: Hashable = None) -> None:
        self.view = view
        self.position = position
        self.stream = stream
        self.outlet = outlet
        self.group: _Group | None = None
        #: The generator that is building this watcher's next message, while a very large change is encoded in several steps.
        self.large: Steps[bytes | None] | None = None
        self.full_since_seconds: float | None = None


class _Group:
    """Watchers that have equal filters and are up to date, so that they can all be sent the same bytes."""

    def __init__(self, view: WatchFilter, now: float) -> None:
        self.view = view
        self.members: dict[Watcher, None] = {}
        self.unsent: list[bytes] = []
        self.unsent_bytes = 0
        self.sent_seconds = now


class _Range:
    """The groups that watch the same key range.

    There can be many such groups: gRPC watches with different watch ids are in different groups, because their messages contain
    the id.
    """

    def __init__(self) -> None:
        self.groups: dict[_Group, None] = {}


class Hub:
    """Delivers the store's changes to all watchers of one node.

    The hub is an observer of the node, which calls `applied` after the store has changed. Two background jobs do the work.
    `delivering` sends new changes to the groups of up-to-date watchers, in rounds of a limited size. `catching_up` sends missed
    changes from the store's history to lagging watchers, until they can join a group.

    Timers run only while there are watchers.
    """

    def __init__(
        self,
        clock: IReactorTime,
        store: Callable[[], Store],
        watchers_count: int = limits.WATCHERS_COUNT,
        leaderless_seconds: Callable[[], float] = lambda: 0.0,
        pause_reason: Callable[[], str] = lambda: "",
    ) -> None:
        """Create a hub without watchers.

        `store` returns the current store. It is a function, because a snapshot from the leader replaces the store object.

        `leaderless_seconds` returns how long this node has had no contact with a leader. `pause_reason` returns why this node is
        not serving clients at the moment, or an empty string if it is serving.
        """
        self.clock = clock
        self._store = store
        self._watchers_count = watchers_count
        self._leaderless_seconds = leaderless_seconds
        self._pause_reason = pause_reason
        self._watchers: dict[Watcher, None] = {}
        #: The number of watchers that share an outlet (a connection) with other watchers.
        self._sharing_count = 0
        #: Other long-lived streams that count toward the limits of watches, but receive nothing from the hub. The key is True for
        #: streams that share a connection, and False for streams with their own connection.
        self.other_watches: dict[bool, set[Hashable]] = {False: set(), True: set()}
        self._groups: dict[WatchFilter, _Group] = {}
        self._ranges: dict[tuple[bytes, bytes | None], _Range] = {}
        self._interests: SubscriptionIndex[_Range] = SubscriptionIndex()
        #: `_position` is the last revision that was sent to all groups. `_target` is the last revision of the delivery round in
        #: progress. Between rounds, the two are equal.
        self._position = self._target = 0
        #: The lagging watchers that are ready to receive data, longest waiting first.
        self._behind: OrderedDict[Watcher, None] = OrderedDict()
        #: The watchers whose own write buffer is full.
        self._full: dict[Watcher, None] = {}
        #: For each shared write buffer (outlet) that is full, the watchers that wait for it to drain, longest waiting first.
        #: These watchers are not in `_full`.
        self._queues: dict[Hashable, OrderedDict[Watcher, None]] = {}
        #: A cache of the sorted keys that changed in each block of revisions, keyed by the block's last revision. It lets lagging
        #: watchers skip blocks, and is kept only while watchers are lagging.
        self._changed_keys: dict[int, list[bytes]] = {}
        #: The watchers that are ahead of `_position`. They wait for the end of a delivery round before they join their group.
        self._ahead: dict[Watcher, None] = {}
        #: `delivering` runs the job that sends new changes to the groups. `catching_up` runs the job that serves lagging
        #: watchers.
        self.delivering = CooperativeScheduler(clock, WATCH_TURN_SECONDS)
        self.catching_up = CooperativeScheduler(clock, CATCH_UP_TURN_SECONDS)
        self._not_before_seconds = 0.0
        self._delivery_call: IDelayedCall | None = None
        self._check_call: IDelayedCall | None = None
        self._is_check_due = False
        self._is_stopped = False

    def __len__(self) -> int:
        return len(self._watchers) + sum(map(len, self.other_watches.values()))

    # --- adding and removing watchers ------------------------------------------------------------

    def check(self, since: int | None, view: WatchFilter = _ANY_WATCH) -> None:
        """Raise Problem if a new watch for the changes after `since` cannot start. None stands for the current revision."""
        store = self._store()
        if self._is_stopped:
            raise stopping()
        if view.ends_without_leader and self.is_leaderless:
            raise leaderless()
        self.check_room(view.shares_outlet)
        if since is None:
            return
        if since > store.revision:
            raise unknown_revision(since, store.revision)
        if since < store.oldest_revision:
            raise compacted(since, store.oldest_revision)

    def check_room(self, shares_outlet: bool) -> None:
        """Raise Problem if the limit of watches is reached. Watches that share a connection have a separate limit."""
        if shares_outlet:
            count, limit = self._sharing_count, limits.GRPC_WATCHERS_COUNT
        else:
            count, limit = len(self._watchers) - self._sharing_count, self._watchers_count
        if count + len(self.other_watches[shares_outlet]) >= limit:
            raise too_many(limit)

    def add(self, view: WatchFilter, since: int | None, stream: Stream, outlet: Hashable = None) -> Watcher:
        """Add a watcher for the changes after the revision `since`, or only for new changes if `since` is None.

        Call `check` first.

        `outlet` identifies a write buffer that several watchers share, such as a gRPC stream. When it is full, it is full for all
        these watchers. Their streams call `resume_outlet` when it drains, and do not call `pause_sending` or `resume_sending`.
        """
        if self._watchers:
            self._deliver()
        else:
            self._position = self._target = self._store().revision
            self._store().hold_changes(self._position)
        watcher = Watcher(view, self._store().revision if since is None else since, stream, outlet)
        self._sharing_count += view.shares_outlet
        self._watchers[watcher] = None
        stream.send(view.begin(watcher.position))
        self._continue(watcher)
        if self._check_call is None:
            self._check_call = self.clock.callLater(WATCH_CHECK_SECONDS, self._check_due)
        return watcher

    def remove(self, watcher: Watcher) -> None:
        """Remove a watcher. Do nothing if it was removed already."""
        if self._watchers.pop(watcher, self) is self:
            return
        self._sharing_count -= watcher.view.shares_outlet
        queue = self._queues.get(watcher.outlet)
        if queue is not None:
            queue.pop(watcher, None)
            if not queue:
                del self._queues[watcher.outlet]
        if self._behind.pop(watcher, self) is not self:
            # If the removed watcher shared a write buffer (outlet), it had the turn to write to that buffer. Pass the turn on to
            # the next watcher that waits for the buffer.
            self.resume_outlet(watcher.outlet)
        self._ahead.pop(watcher, None)
        self._full.pop(watcher, None)
        self._leave(watcher)
        if not self._watchers:
            for timer in (self._delivery_call, self._check_call):
                if timer is not None:
                    timer.cancel()
            self._delivery_call = self._check_call = None
            self.delivering.stop()
            self.catching_up.stop()
            self._changed_keys = {}
            self._store().hold_changes(None)

    def stop(self) -> None:
        """End all watches and refuse new ones, because the node is stopping."""
        self._is_stopped = True
        self.delivering.stop()
        self.catching_up.stop()
        self._deliver()

    def pause_sending(self, watcher: Watcher) -> None:
        """Stop sending to a watcher whose write buffer is full, and start the timeout for a client that does not read.

        While a large message is being sent, the buffer can drain and fill again without a call of `resume_sending`. This method
        is then called again, which restarts the timeout.
        """
        if watcher in self._watchers:
            self._leave(watcher)
            self._full[watcher] = None
            watcher.full_since_seconds = self.clock.seconds()

    def resume_sending(self, watcher: Watcher) -> None:
        """Resume sending to a watcher whose write buffer has drained, in a later event loop iteration."""
        if self._full.pop(watcher, self) is not self:
            self._wait(watcher)

    def resume_outlet(self, outlet: Hashable) -> None:
        """Resume sending to the watcher that has waited longest for a shared write buffer, in a later event loop iteration.

        After that watcher has been served, the next waiting watcher is resumed, as long as the buffer is not full.
        """
        queue = self._queues.get(outlet)
        if queue is not None:
            self._wait(queue.popitem(last=False)[0])
            if not queue:
                del self._queues[outlet]

    def _queue(self, watcher: Watcher) -> None:
        self._queues.setdefault(watcher.outlet, OrderedDict())[watcher] = None

    def delivered(self, watchers: Iterable[Watcher]) -> int | None:
        """Start sending any new changes, and return the revision that all the given watchers have reached.

        The watchers have been sent all changes up to that revision, and no later change. Return None if there is no such revision
        at the moment, for example because a watcher is lagging.
        """
        self._deliver()
        position = self._position
        return position if all(watcher.group is not None and watcher.position <= position for watcher in watchers) else None

    # --- delivering new changes ------------------------------------------------------------------

    def applied(self) -> None:
        """Schedule the delivery of new changes. The node calls this after the store has changed or was replaced."""
        if self._watchers and self._delivery_call is None and not self.delivering.jobs_count:
            seconds = max(0.0, self._not_before_seconds - self.clock.seconds())
            self._delivery_call = self.clock.callLater(seconds, self._delivery_due)

    def leading(self, term: int | None) -> None:
        """Ignore a change of leadership, because watches work the same on leaders and followers."""

    def _delivery_due(self) -> None:
        self._delivery_call = None
        self._deliver()

    def _has_news(self) -> bool:
        return bool(self._watchers) and (self._position != self._store().revision or self._is_check_due or self._is_stopped)

    def _deliver(self) -> None:
        """Start a delivery round now if there is work to do, unless a round is already running."""
        if not self.delivering.jobs_count and self._has_news():
            self.delivering.begin(self._rounds()).addCallbacks(self._round_ended, self._failed)

    def _round_ended(self, _: None) -> None:
        if self._has_news():
            self.applied()

    def _failed(self, failure: Failure) -> None:
        """End all watches after an internal error, because it is unknown which changes each watcher has received."""
        _log.failure("internal error; all watches are ended", failure)
        for watcher in list(self._watchers):
            self._disconnect(watcher, stopping())

    def _rounds(self) -> Steps[None]:
        """Run delivery rounds until all changes that the store had at the start of this job have been sent.

        Several rounds can run in one event loop iteration. So the work in an iteration is limited by the time budget, not by the
        size of a round.
        """
        revision = self._store().revision
        yield from self._round()
        while self._watchers and self._position < min(revision, self._store().revision):
            yield
            yield from self._round()

    def _round(self) -> Steps[None]:
        """Run one delivery round: send a batch of the changes after `_position` to the groups, and advance `_position`."""
        store, began_seconds = self._store(), self.clock.seconds()
        if self._is_stopped:
            yield from self._disconnect_all(list(self._watchers), stopping())
            return
        if store.kept_revision > self._position or not self._groups:
            self._target = store.revision
            members = [watcher for group in self._groups.values() for watcher in group.members]
            yield from self._disconnect_all(members, compacted(self._position, store.oldest_revision))
        elif changes := _first_changes(store.changes_after(self._position)):
            self._target = changes[-1].revision
            unsent: dict[_Group, None] = {}
            for change in changes:
                yield from self._take(change, unsent)
            for group in unsent:
                yield from self._send_unsent(group, self._target)
        else:
            self._target = store.revision
        self._position = self._target
        self._store().hold_changes(self._position if self._watchers else None)
        now = self.clock.seconds()
        self._not_before_seconds = now + min(now - began_seconds, WATCH_REST_SECONDS)
        for watcher in list(self._ahead):
            if self._ahead.pop(watcher, self) is not self:
                self._continue(watcher)
                yield
        if self._is_check_due:
            yield from self._check_watchers()

    def _take(self, change: Change, unsent: dict[_Group, None]) -> Steps[None]:
        """Encode a change for every group that watches one of its keys, and send or buffer the messages.

        A group's buffered messages are sent when they reach the portion size. Groups that buffer a message are added to `unsent`,
        so that the caller can flush them.
        """
        seen: dict[_Range, list[Event]] = {}
        for event in change.events:
            for found in self._interests.at(event.key):
                seen.setdefault(found, []).append(event)
            yield
        texts: dict[tuple[Hashable, int], bytes] = {}
        for found, events in seen.items():
            by_form: dict[Hashable, list[bytes] | None] = {}
            for group in list(found.groups):
                form = group.view.event_cache_key
                if group.members and form not in by_form:
                    by_form[form] = yield from _encoded(group.view, events, texts)
                yield from self._deliver_to_group(group, change.revision, by_form.get(form, []), unsent)

    def _deliver_to_group(
        self, group: _Group, revision: int, events: list[bytes] | None, unsent: dict[_Group, None]
    ) -> Steps[None]:
        """Send or buffer one revision's encoded events for a group. If `events` is None, they were too large: end its watches."""
        yield
        view = group.view
        if events is None:
            yield from self._send_unsent(group, revision - 1)
            yield from self._disconnect_all(list(group.members), compacted(revision - 1, self._store().oldest_revision))
        elif events and view.shares_outlet:
            # Before building the message, move the members whose shared write buffer is full to its waiting queue. No message is
            # built for a group that is then empty.
            for watcher in [watcher for watcher in group.members if watcher.stream.is_full]:
                self._leave_for_queue(watcher)
            if group.members:
                yield from self._send(group, view.change(revision, events), revision)
        elif events and group.members:
            message = view.change(revision, events)
            group.unsent.append(message)
            group.unsent_bytes += len(message)
            unsent[group] = None
            if group.unsent_bytes >= limits.WATCH_PORTION_BYTES:
                yield from self._send_unsent(group, revision)

    def _leave_for_queue(self, watcher: Watcher) -> None:
        self._leave(watcher)
        self._queue(watcher)

    def _send_unsent(self, group: _Group, revision: int) -> Steps[None]:
        if group.unsent:
            data = b"".join(group.unsent)
            group.unsent, group.unsent_bytes = [], 0
            yield from self._send(group, data, revision)

    def _send(self, group: _Group, data: bytes, revision: int) -> Steps[None]:
        """Send `data`, which contains the group's changes up to `revision`, to the members of the group.

        A member whose shared write buffer is full is skipped: it leaves the group, and waits for the buffer to drain.
        """
        group.sent_seconds = self.clock.seconds()
        for watcher in list(group.members):
            if watcher.group is not group:
                continue
            if watcher.outlet is not None and watcher.stream.is_full:
                self._leave_for_queue(watcher)
            else:
                watcher.position = revision
                watcher.stream.send(data)
            yield

    # --- lagging watchers ------------------------------------------------------------------------

    def _wait(self, watcher: Watcher) -> None:
        self._behind[watcher] = None
        if not self.catching_up.jobs_count:
            self.catching_up.start(self._catch_up()).addErrback(self._failed)

    def _catch_up(self) -> Steps[None]:
        """Send a portion of the missed changes to each lagging watcher, round-robin, until no watcher is ready for more."""
        while self._behind:
            watcher, _ = self._behind.popitem(last=False)
            if watcher.outlet is not None and watcher.stream.is_full:
                self._queue(watcher)
            else:
                self._send_missed(watcher)
                if watcher in self._watchers:
                    self._continue(watcher)
                if not watcher.stream.is_full:
                    self.resume_outlet(watcher.outlet)
            yield

    def _continue(self, watcher: Watcher) -> None:
        """Decide what a watcher that is not in a group does next.

        If its own write buffer is full, it waits for the buffer to drain. If it is behind `_target`, the end of the latest
        delivery round, it is scheduled to catch up. Otherwise it joins its group if it is exactly at the hub's position, and
        waits for the end of a delivery round if it is ahead.
        """
        if watcher.outlet is None and watcher.stream.is_full:
            self.pause_sending(watcher)
        elif watcher.position < self._target:
            self._wait(watcher)
        elif watcher.position == self._position:
            self._join(watcher)
        else:
            self._ahead[watcher] = None

    def _send_missed(self, watcher: Watcher) -> None:
        """Send a lagging watcher the next portion of the changes that it has missed, up to the revision `_target`.

        If a very large change is being encoded for the watcher, do one step of that work instead.
        """
        store = self._store()
        if watcher.large is not None:
            try:
                next(watcher.large)
            except StopIteration as stop:
                watcher.large = None
                if stop.value is None:
                    self._disconnect(watcher, compacted(watcher.position, store.oldest_revision))
                elif stop.value:
                    watcher.stream.send(stop.value)
            return
        if store.kept_revision > watcher.position:
            self._disconnect(watcher, compacted(watcher.position, store.oldest_revision))
            return
        last = self._skip_blocks(watcher)
        view, messages, size_bytes, looked_at_count = watcher.view, [], 0, 0
        for change in store.changes_after(watcher.position) if watcher.position < last else ():
            if change.revision > last:
                watcher.position = last
            if change.revision > last or size_bytes >= limits.WATCH_PORTION_BYTES or looked_at_count >= WATCH_ROUND_EVENTS_COUNT:
                break
            if _is_large(change):
                if not looked_at_count:
                    watcher.large = _large_message(watcher, change)
                break
            looked_at_count += len(change.events)
            watcher.position = change.revision
            events = [text for event in change.events if view.sees(event.key) and (text := view.event(event))]
            if events:
                messages.append(view.change(change.revision, events))
                size_bytes += len(messages[-1])
        if messages:
            watcher.stream.send(b"".join(messages))

    def _skip_blocks(self, watcher: Watcher) -> int:
        """Advance a lagging watcher past blocks of revisions in which none of its keys changed.

        Return the revision up to which the caller should scan the history next.

        Thousands of watches on rarely changed keys may resume at once. Without skipping, each of these watches would scan the
        whole history.
        """
        store, view, size, taken_count = self._store(), watcher.view, WATCH_BLOCK_REVISIONS_COUNT, 0
        is_in_crowd = view.shares_outlet or len(self._watchers) >= WATCH_CROWD_COUNT
        while is_in_crowd and (last := (watcher.position // size + 1) * size) <= self._target:
            keys = self._changed_keys.get(last)
            if keys is None:
                changes = store.changes_after(max(last - size, store.kept_revision))
                block = takewhile(lambda change: change.revision <= last, changes)
                keys = self._changed_keys[last] = sorted({event.key for change in block for event in change.events})
                taken_count += max(size, len(keys))
            place = bisect_left(keys, view.start)
            if place < len(keys) and view.sees(keys[place]):
                return last
            watcher.position = last
            taken_count += 1
            if taken_count >= WATCH_ROUND_EVENTS_COUNT:
                return last
        return self._target

    # --- groups ----------------------------------------------------------------------------------

    def _join(self, watcher: Watcher) -> None:
        view = watcher.view
        group = self._groups.get(view)
        if group is None:
            group = self._groups[view] = _Group(view, self.clock.seconds())
            found = self._ranges.get((view.start, view.end))
            if found is None:
                found = self._ranges[view.start, view.end] = _Range()
                self._interests.add(view.start, view.end, found)
            found.groups[group] = None
        group.members[watcher] = None
        watcher.group = group

    def _leave(self, watcher: Watcher) -> None:
        group, watcher.group = watcher.group, None
        if group is None:
            return
        watcher.position = max(watcher.position, self._position)
        del group.members[watcher]
        if not group.members:
            view = group.view
            found = self._ranges[view.start, view.end]
            del self._groups[view], found.groups[group]
            if not found.groups:
                del self._ranges[view.start, view.end]
                self._interests.remove(view.start, view.end, found)

    # --- timeouts --------------------------------------------------------------------------------

    @property
    def is_leaderless(self) -> bool:
        """Whether this node has been without a leader for longer than an election takes."""
        return self._leaderless_seconds() >= limits.WATCH_LEADERLESS_SECONDS

    def _check_due(self) -> None:
        self._check_call = self.clock.callLater(WATCH_CHECK_SECONDS, self._check_due)
        self._is_check_due = True
        self._deliver()

    def _check_watchers(self) -> Steps[None]:
        """Send progress messages to idle groups, and end the watches that cannot continue.

        A watch ends if this node has paused serving clients. Depending on its filter, it also ends if this node has no leader, or
        if the client has stopped reading.
        """
        self._is_check_due = False
        first, now = self._store().kept_revision, self.clock.seconds()
        self._changed_keys = {last: keys for last, keys in self._changed_keys.items() if self._behind and last > first}
        if reason := self._pause_reason():
            # Use the error code "stopping", because the clients of all hraft releases resume their watches after this code.
            yield from self._disconnect_all(list(self._watchers), retry_later("stopping", reason, outcome=NOT_DONE))
        if self.is_leaderless:
            yield from self._disconnect_all(
                (each for each in list(self._watchers) if each.view.ends_without_leader), leaderless()
            )
        for group in [group for group in self._groups.values() if now - group.sent_seconds >= limits.WATCH_SILENCE_SECONDS]:
            group.sent_seconds = now
            message = group.view.progress(self._position)
            for watcher in list(group.members) if message else ():
                if watcher.group is group and not watcher.stream.is_full:
                    watcher.stream.send(message)
                yield
            yield
        for watcher in list(self._full):
            assert watcher.full_since_seconds is not None
            is_late = now - watcher.full_since_seconds >= limits.WATCH_UNREAD_SECONDS
            if is_late and watcher in self._full and watcher.view.ends_if_unread:
                self._disconnect(watcher, too_slow(watcher.position))
            yield

    def _disconnect_all(self, watchers: Iterable[Watcher], problem: Problem) -> Steps[None]:
        for watcher in watchers:
            if watcher in self._watchers:
                self._disconnect(watcher, problem)
                yield

    def _disconnect(self, watcher: Watcher, problem: Problem) -> None:
        self.remove(watcher)
        watcher.stream.end(watcher.view.error(problem))


def _first_changes(changes: Iterable[Change]) -> list[Change]:
    """Return as many of the first changes as belong in one delivery round.

    They are copied to a list, because the store's iterator may become invalid while the round is paused.
    """
    taken: list[Change] = []
    events_count = size_bytes = 0
    for change in changes:
        taken.append(change)
        events_count += len(change.events)
        if events_count >= WATCH_ROUND_EVENTS_COUNT:
            break
        size_bytes += sum(event.size_bytes for event in change.events)
        if size_bytes >= WATCH_ROUND_BYTES:
            break
    return taken


def _is_large(change: Change) -> bool:
    """Return whether a change is so large that it must be encoded in several steps, to avoid blocking the event loop."""
    events = change.events
    if len(events) > WATCH_ROUND_EVENTS_COUNT:
        return True
    return len(events) > 1 and sum(event.size_bytes for event in events) > WATCH_ROUND_BYTES


def _encoded(view: WatchFilter, events: Iterable[Event], texts: dict[tuple[Hashable, int], bytes]) -> Steps[list[bytes] | None]:
    """Encode events for the filter `view`. `texts` caches the encoded events, so that other filters can reuse them.

    Return None if the filter requests previous values, and the events with these values exceed the default size limit of the
    history. That can happen after a large deletion.
    """
    form, encoded, size_bytes = view.event_cache_key, [], 0
    for event in events:
        size_bytes += event.size_bytes if view.wants_previous else 0
        if size_bytes > limits.DEFAULTS.history_bytes:
            return None
        if (text := texts.get((form, id(event)))) is None:
            text = texts[form, id(event)] = view.event(event)
        if text:
            encoded.append(text)
        yield
    return encoded


def _large_message(watcher: Watcher, change: Change) -> Steps[bytes | None]:
    """Build the message of a very large change for one watcher, and advance the watcher's position.

    Return b"" if the watcher receives none of the events. Return None if the events are too large to send (see `_encoded`).
    """
    view, seen = watcher.view, []
    for start in range(0, len(change.events), WATCH_ROUND_EVENTS_COUNT):
        seen += [event for event in change.events[start : start + WATCH_ROUND_EVENTS_COUNT] if view.sees(event.key)]
        yield
    events = yield from _encoded(view, seen, {})
    if events is None:
        return None
    watcher.position = change.revision
    return view.change(change.revision, events) if events else b""
