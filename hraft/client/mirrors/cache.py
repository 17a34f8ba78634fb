"""`Cache`: keeps the last good keys of a mirror in a file, which the mirrors of other processes may share.

Revisions order the states of one cluster, and a lower one never replaces a higher one. No clock decides between two clusters, or
after a cluster was put back to an earlier copy of its directories. There, a state in the file is obsolete if a linearizable read
that began after the file was seen finds another cluster, or a lower revision.

A writer locks `PATH.lock` (with `lockf`, or `_locking` on Windows), reads `PATH`, writes and syncs `PATH.new`, and renames that
to `PATH`. All three files have mode 0600. After a power cut, `PATH` has the old or the new content. The next writer removes a
`PATH.new` that a killed one has left. Readers take no lock. A writer replaces a file that is damaged, or has another prefix or
format.
"""

from __future__ import annotations

import math
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from hraft.client.errors import ClientError
from hraft.client.mirrors import cache_format
from hraft.client.mirrors.cache_format import Header, UnusableCache
from hraft.client.results import KeyValue
from hraft.client.routing.scope import Scope

#: The least time between two writes.
PAUSE_SECONDS = 1.0
#: Without changes, the time of the last confirmation is written so often.
REFRESH_SECONDS = 30.0
RETRY_SECONDS = 5.0

CachePath: TypeAlias = "str | os.PathLike[str]"
Pairs: TypeAlias = dict[str, KeyValue]


class Position(NamedTuple):
    """A revision of a cluster. Nodes of early releases report no cluster."""

    cluster: str | None
    revision: int


class State(Struct, frozen=True):
    """All keys of a mirror at a position. A node has confirmed them at `confirmed_at`, on the clock of the driver."""

    pairs: Pairs
    position: Position
    confirmed_at: float


def absolute(path: CachePath | None) -> str | None:
    """Return a path that stays the same if the program changes its directory."""
    return None if path is None else os.path.abspath(os.fsdecode(path))


def name_of(key: bytes, prefix: bytes) -> str:
    """Return what a mirror calls a key."""
    return key[len(prefix) :].decode("utf-8", "surrogateescape")


class Cache:
    """The file of one mirror. Problems with it are logged, and never raised.

    `current` returns the state to keep, if there is one. `locate` reads the present position of the store.
    """

    def __init__(
        self,
        scope: Scope,
        path: str,
        prefix: bytes,
        current: Callable[[], State | None],
        locate: Callable[[], Awaitable[Position]],
    ) -> None:
        self.path = path
        self._scope = scope
        self._driver = scope.driver
        self._prefix = prefix
        self._current = current
        self._locate = locate
        #: What the file had when it was last seen, and when that was.
        self._seen: tuple[Position, float] | None = None
        #: A position that the store has left behind, and the cluster that may replace it.
        self._obsolete: tuple[Position, str | None] | None = None
        #: The position and the confirmation that need not be written again.
        self._settled: tuple[Position, float] | None = None
        #: Why the last write has failed.
        self._failure = ""
        self._is_started = False
        self._changed = self._driver.latch()

    async def read(self) -> State | str | None:
        """Return the state in the file, why it cannot be used, or None if there is no file."""
        try:
            return await self._driver.in_thread(self._read)
        except (OSError, ValueError, RuntimeError) as error:
            return _reason_of(error)

    def note_present(self, present: Position, began_at: float) -> None:
        """A linearizable read that began at this time has found the store at a position."""
        if (seen := self._seen) is not None:
            found, seen_at = seen
            if seen_at <= began_at and (present.cluster != found.cluster or present.revision < found.revision):
                self._obsolete = found, present.cluster

    def note_change(self) -> None:
        """Write the current state soon."""
        self._changed.set()

    def start(self) -> None:
        """Write in the background until the scope ends."""
        if not self._is_started:
            self._driver.start(self._keep_writing)
            self._is_started = True

    async def write(self) -> bool:
        """Write the current state in a thread, if that is needed. Return whether the file seems to have a later one."""
        if (state := self._unwritten()) is None:
            return False
        try:
            outcome = await self._driver.in_thread(partial(self._write, state))
        except RuntimeError as error:  # There are too many threads, or the interpreter is ending.
            outcome = _reason_of(error)
        return self._report(outcome)

    def write_here(self) -> None:
        """Write the current state in the thread of the caller, if that is needed."""
        if (state := self._unwritten()) is not None:
            self._report(self._write(state))

    async def _keep_writing(self) -> None:
        try:
            await self._write_until_end()
        finally:
            self._is_started = False  # After a cancellation, the mirror starts this again.

    async def _write_until_end(self) -> None:
        while self._scope.reason is None:
            self._changed = self._driver.latch()
            if await self.write():
                began_at = self._driver.seconds()
                with suppress(ClientError):
                    self.note_present(await self._locate(), began_at)
                if self._obsolete is not None:
                    await self.write()
            await self._scope.pause(PAUSE_SECONDS)
            await self._scope.pause((RETRY_SECONDS if self._failure else REFRESH_SECONDS) - PAUSE_SECONDS, self._changed)

    def _unwritten(self) -> State | None:
        state = self._current()
        if state is None or math.isinf(state.confirmed_at) or (state.position, state.confirmed_at) == self._settled:
            return None
        return state

    def _report(self, outcome: bool | str) -> bool:
        logged, self._failure = self._failure, outcome if isinstance(outcome, str) else ""
        if self._failure and self._failure != logged:
            with suppress(Exception):  # A handler of the log may fail, too.
                self._scope.log.write("warning", "cannot write the cache %s: %s", self.path, self._failure)
        return outcome is True

    # --- in any thread ---------------------------------------------------------------------------

    def _read(self) -> State | None:
        if (content := self._driver.disk.read(self.path)) is None:
            return None
        header, lines = cache_format.split(content, self._prefix)
        pairs = {name_of(pair.key, self._prefix): pair for pair in cache_format.decode_pairs(lines)}
        position, now = Position(header.cluster, header.revision), self._driver.seconds()
        self._seen = position, now
        age_seconds = self._driver.wall_seconds() - header.confirmed_ms / 1000
        # After the clock has gone back, the keys may have any age.
        return State(pairs, position, now - age_seconds if age_seconds >= 0 else -math.inf)

    def _write(self, state: State) -> bool | str:
        """Return whether the file seems to have a later state, or why it cannot be written."""
        lines, is_refused = cache_format.encode_pairs(state.pairs.values()), False
        position = state.position

        def change(content: bytes | None) -> bytes | None:
            nonlocal is_refused, position
            now_ms = self._driver.wall_seconds() * 1000
            confirmed_ms = math.floor(now_ms - (self._driver.seconds() - state.confirmed_at) * 1000)
            header = Header(cache_format.FORMAT, self._prefix, *state.position, confirmed_ms)
            try:
                old, old_lines = cache_format.split(content or b"", self._prefix)
            except UnusableCache:
                return cache_format.join(header, lines)
            found = Position(old.cluster, old.revision)
            if self._obsolete == (found, header.cluster):
                return cache_format.join(header, lines)
            if old.cluster == header.cluster and old_lines == lines:
                # Mirrors that began at different times know the same keys by different revisions.
                latest_ms = max(confirmed_ms, old.confirmed_ms) if old.confirmed_ms <= now_ms else confirmed_ms
                header = replace(header, revision=max(old.revision, header.revision), confirmed_ms=latest_ms)
            elif old.cluster != header.cluster or old.revision > header.revision:
                is_refused, position = True, found
                return None
            position = Position(header.cluster, header.revision)
            return None if header == old else cache_format.join(header, lines)

        try:
            self._driver.disk.update(self.path, change)
        except (OSError, ValueError) as error:
            return _reason_of(error)
        self._seen, self._obsolete = (position, self._driver.seconds()), None
        if not is_refused:
            self._settled = state.position, state.confirmed_at
        return is_refused


def _reason_of(error: Exception) -> str:
    return (error.strerror or str(error)).lower() if isinstance(error, OSError) else str(error)
