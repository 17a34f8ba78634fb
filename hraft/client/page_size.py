"""Chooses the page size for a long list of keys.

Each page costs its own round trips, so large pages are faster on a network. But on a slow link, a large page may time out.
The nodes limit the bytes of a page regardless of the requested size.
"""

from hraft import limits
from hraft.client.routing.timeouts import CLIENT_FIRST_ATTEMPT_SECONDS, Timeouts


def trial_seconds(timeouts: Timeouts) -> float:
    """Return how long to wait for a prefetched or enlarged page, before requesting a page of the initial size."""
    return min(CLIENT_FIRST_ATTEMPT_SECONDS, timeouts.deadline_seconds)


def later_keys_count(first_keys_count: int, first_seconds: float, timeouts: Timeouts) -> int:
    """Return the size of the later pages, given the size and the duration of the first page. Pages never get smaller.

    At the speed of the first page, a later page needs at most half of the time that is available for it.
    """
    target_seconds = min(trial_seconds(timeouts), timeouts.timeout_seconds) / 2
    if first_seconds * limits.PAGE_KEYS_COUNT <= target_seconds * first_keys_count:
        return limits.PAGE_KEYS_COUNT
    return max(first_keys_count, int(first_keys_count * target_seconds / first_seconds))
