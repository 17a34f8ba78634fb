"""How long an attempt may take, and the pauses between rounds of attempts. Pure: it has no clock."""

from __future__ import annotations

from msgspec import Struct

from hraft import limits

#: Timeout of the first attempt of a call that may be repeated. It doubles with each further attempt.
CLIENT_FIRST_ATTEMPT_SECONDS = 2.0
#: The shortest timeout of an attempt: a TLS connection to another continent takes about as long.
CLIENT_SHORTEST_ATTEMPT_SECONDS = 0.5
CLIENT_RETRY_FIRST_SECONDS = 0.05
CLIENT_RETRY_LAST_SECONDS = 1.0


class Timeouts(Struct, frozen=True):
    """The maximum duration of one attempt, and of a whole call."""

    timeout_seconds: float = limits.CLIENT_TIMEOUT_SECONDS
    deadline_seconds: float = limits.CLIENT_DEADLINE_SECONDS


def attempt_seconds(remaining_seconds: float, timeouts_count: int, longest_seconds: float, is_slow: bool = False) -> float:
    """Return how long to wait for one node, so that an unresponsive one leaves time for the others.

    `timeouts_count` is the number of attempts of this call that have timed out. The shares are 1, 2, 4, 4 and 4 fifteenths of
    the deadline. A stopped leader can cost four of them: the other two nodes forward to it until they have elected another one,
    so all three seem unresponsive, and the stopped one is tried again. With a long deadline the attempts are shorter. With
    `is_slow`, a healthy node may need seconds for the response, so the first attempt gets half of the time.
    """
    if is_slow:
        return max(0.0, min(longest_seconds, remaining_seconds / (1 if timeouts_count else 2)))
    share_seconds = remaining_seconds / (15, 7, 3, 2, 1)[min(timeouts_count, 4)]
    doubled_seconds = CLIENT_FIRST_ATTEMPT_SECONDS * 2.0 ** min(timeouts_count, 16)
    wanted_seconds = min(max(share_seconds, CLIENT_SHORTEST_ATTEMPT_SECONDS), doubled_seconds)
    return max(0.0, min(wanted_seconds, longest_seconds, remaining_seconds))


def pause_seconds(rounds_count: int, chance: float) -> float:
    """Return the pause after `rounds_count` rounds without success. `chance`, in [0, 1), is random, to spread the clients."""
    longest = min(CLIENT_RETRY_LAST_SECONDS, CLIENT_RETRY_FIRST_SECONDS * 2.0 ** min(rounds_count, 16))
    return longest * (0.5 + chance / 2)
