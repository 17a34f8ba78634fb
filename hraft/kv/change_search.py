"""Finds the past changes of a key or a prefix, in the journals and in the watch history.

For each key, a journal is the source as far back as it is complete for that key. Older changes come from the watch history. So
enabling a journal after a mistake hides nothing.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from heapq import merge
from itertools import groupby, repeat
from operator import attrgetter
from typing import Final, Literal, TypeAlias

from hraft.kv.history import Event
from hraft.kv.journals import ValueChange, value_changes
from hraft.kv.keyspace import Keyspace
from hraft.kv.ranges import is_within, prefix_end
from hraft.steps import Steps

#: The number of events or entries that one step examines.
_STEP_ITEMS_COUNT: Final = 500
Source: TypeAlias = Literal["journal", "watch"]
_Found: TypeAlias = tuple[ValueChange, Source]
_revision_of = attrgetter("revision")


class ChangeSearch:
    """The changes of the key `name`, or of all keys with the prefix `name`, as they are when this object is created.

    Only references are copied. The store may change between the steps of a search.
    """

    def __init__(self, keyspace: Keyspace, name: bytes, is_prefix: bool) -> None:
        self._start = name
        self._end = prefix_end(name) if is_prefix else None
        self._events = keyspace.history.events()
        self._watch_revision = keyspace.history.oldest_revision
        journals = keyspace.journals.by_prefix
        #: The prefixes of the journals that contain at least some of the keys.
        self.prefixes = tuple(each for each in sorted(journals) if name.startswith(each) or self._includes(each))
        #: Changes up to this revision may be missing, because no single source covers all the keys there.
        self.since_revision = self._watch_revision
        self._entries: list[list[ValueChange]] = []
        self._reaches: dict[bytes, tuple[int, int, dict[bytes, tuple[int, ...]]]] = {}
        for prefix in self.prefixes:
            journal = journals[prefix]
            if is_prefix:
                revisions_by_key = journal.revisions_by_key.copy()
                self._entries.append(list(journal.entries.values()))
            else:
                revisions_by_key = {name: journal.revisions_by_key.get(name, ())}
                self._entries.append([journal.entries[revision, name] for revision in revisions_by_key[name]])
            self._reaches[prefix] = journal.since_revision, journal.rule.changes_count, revisions_by_key
            if name.startswith(prefix):
                self.since_revision = min(self.since_revision, journal.since_revision)
        if not is_prefix and (reach := self._journal_reach(name)):
            # The journal is the only source from this revision on, so the later events need no search.
            del self._events[bisect_left(self._events, reach[1], key=_revision_of) :]

    def find(self, since: int, before: int, after_key: bytes | None, count: int) -> Steps[list[_Found]]:
        """Return up to `count` changes between the revisions `since` and `before`, newest first, and then ordered by key.

        With `after_key`, begin with the changes of the revision `before` whose keys come after that key.
        """
        sources: list[Iterator[_Found]] = []
        for entries in self._entries:
            changes, since = yield from _newest(entries, self._select_entries, since, before, count)
            sources.append(zip(changes, repeat("journal")))
        changes, _ = yield from _newest(self._events, self._select_events, since, before, count)
        sources.append(zip(changes, repeat("watch")))
        found: list[_Found] = []
        examined_count = 0
        for revision, group in groupby(merge(*sources, key=_revision_of_found, reverse=True), _revision_of_found):
            pairs = sorted(group, key=lambda pair: pair[0].key)
            # Placeholders alone would only reveal that the revision has also changed other keys.
            if not all(change.is_placeholder for change, _ in pairs):
                found += [pair for pair in pairs if revision < before or (after_key is not None and pair[0].key > after_key)]
            if len(found) >= count:
                break
            examined_count += len(pairs)
            if examined_count >= _STEP_ITEMS_COUNT:
                examined_count = 0
                yield
        return found[:count]

    def may_hide_earlier(self, change: ValueChange) -> bool:
        """Return whether the limit of entries for one key may have dropped changes of this key right before `change`."""
        since_revision, oldest_revision = self._journal_reach(change.key) or (0, 0)
        return change.revision == oldest_revision and min(oldest_revision - 1, self._watch_revision) > since_revision

    def _includes(self, key: bytes) -> bool:
        return is_within(key, self._start, self._end)

    def _journal_reach(self, key: bytes) -> tuple[int, int] | None:
        """Return the `since_revision` of a key's journal, and the revision from which the journal is complete for the key."""
        prefix = next(filter(key.startswith, self.prefixes), None)
        if prefix is None:
            return None
        since_revision, changes_count, revisions_by_key = self._reaches[prefix]
        revisions = revisions_by_key.get(key, ())
        return since_revision, revisions[0] if len(revisions) == changes_count else since_revision + 1

    def _select_entries(self, entries: Sequence[ValueChange]) -> list[ValueChange]:
        """Leave out other keys, and the placeholders whose changes the watch history still has."""
        included = (entry for entry in entries if self._includes(entry.key))
        return [entry for entry in included if entry.revision <= self._watch_revision or not entry.is_placeholder]

    def _select_events(self, events: Sequence[Event]) -> list[ValueChange]:
        changes = value_changes(event for event in events if self._includes(event.key))
        return [each for each in changes if (reach := self._journal_reach(each.key)) is None or each.revision < reach[1]]


def _revision_of_found(found: _Found) -> int:
    return found[0].revision


def _newest[Item: (Event, ValueChange)](
    items: Sequence[Item], select: Callable[[Sequence[Item]], list[ValueChange]], since: int, before: int, count: int
) -> Steps[tuple[list[ValueChange], int]]:
    """Return the selected changes from the revision `before` backwards. `items` are ordered by revision.

    The result has the first `count` changes before that revision, and the rest of their last revision. It may have some more.

    Also return the `since` for the search of the next source. If there are `count` changes, no older revision can be on the page.
    """
    first, end = bisect_right(items, since, key=_revision_of), bisect_right(items, before, key=_revision_of)
    found = []
    while end > first:
        start = max(first, end - _STEP_ITEMS_COUNT)
        for change in reversed(select(items[start:end])):
            found.append(change)
            if change.revision < before and not change.is_placeholder:
                count -= 1
                if count == 0:
                    first = bisect_left(items, change.revision, key=_revision_of)
                    since = change.revision - 1
        end = start
        yield
    return found, since
