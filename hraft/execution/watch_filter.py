"""`WatchFilter`: what the watch hub needs to know about a watch, in any API."""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass

from hraft.http.problems import Problem
from hraft.kv.commands import is_within
from hraft.kv.history import Event


@dataclass(frozen=True, slots=True)
class WatchFilter:
    """Selects the changes that a watcher receives. Each API has a subclass, which encodes the messages for the watcher.

    The filter matches the keys in `[start, end)`, or only the key `start` if `end` is None. An empty `end` means that the range
    has no upper bound. If `wants_previous` is true, each event includes the key's previous record.
    """

    start: bytes
    end: bytes | None
    wants_previous: bool = False

    def sees(self, key: bytes) -> bool:
        return is_within(key, self.start, self.end)

    @property
    def ends_without_leader(self) -> bool:
        """Whether the watch ends when this node loses contact with the leader, so that the client resumes it on another node."""
        return True

    @property
    def ends_if_unread(self) -> bool:
        """Whether the watch ends when its client stops reading for too long.

        If false, the watch stays open, and catches up later if the history still contains the missed changes.
        """
        return True

    @property
    def shares_outlet(self) -> bool:
        """Whether the watch shares its connection with other watches. See `outlet` in `Hub.add`."""
        return False

    @property
    def event_cache_key(self) -> Hashable:
        """A cache key for encoded events: filters with the same `event_cache_key` encode each event to the same bytes."""
        raise NotImplementedError

    def event(self, event: Event) -> bytes:
        """Encode one event, for use in `change`. An empty result means that this watch omits the event."""
        raise NotImplementedError

    def begin(self, revision: int) -> bytes:
        """Return the first message of a watch that starts after `revision`."""
        raise NotImplementedError

    def change(self, revision: int, events: Sequence[bytes]) -> bytes:
        """Return the message for one revision. `events` are the revision's events, each encoded by the `event` method."""
        raise NotImplementedError

    def progress(self, revision: int) -> bytes:
        """Return a progress message, which reports that all changes up to `revision` have been sent."""
        raise NotImplementedError

    def error(self, problem: Problem) -> bytes:
        """Return the last message of a watch, with the reason for its end."""
        raise NotImplementedError
