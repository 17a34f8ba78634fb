"""How long an attempt may take, and the pauses between rounds of attempts. Pure: it has no clock."""

from __future__ import annotations

from datetime import timedelta
from numbers import Real

from msgspec import Struct

from hraft import limits

#: Timeout of the first attempt of a call that may be repeated. It doubles with each further attempt.
CLIENT_FIRST_ATTEMPT_SECONDS = 2.0
#: That timeout while the nodes have been responding quickly. By then, the others have replaced a leader that is silent.
CLIENT_QUICK_ATTEMPT_SECONDS = 1.0
#: What each other call in progress, and each byte of a request, adds to it: a burst of work is no sign of a silent node.
_SECONDS_PER_CALL = 0.005
_SECONDS_PER_BYTE = 1 / (256 * 1024)
#: The shortest timeout of an attempt: a TLS connection to another continent takes about as long.
CLIENT_SHORTEST_ATTEMPT_SECONDS = 0.5
CLIENT_RETRY_FIRST_SECONDS = 0.05
CLIENT_RETRY_LAST_SECONDS = 1.0
#: The pause for a full node stops growing after so many rounds.
_BUSY_ROUNDS_COUNT = 4
#: The part of a short deadline for which an attempt stays open while no node responds.
_PATIENT_SHARE = 0.35


def refuse_timedelta(seconds: object, name: str) -> None:
    """Raise TypeError if the timeout with this name is a timedelta, which only `ttl_seconds` accepts."""
    if isinstance(seconds, timedelta):
        raise TypeError(f"{name} must be a number of seconds, and not a timedelta; pass its total_seconds()")


class Timeouts(Struct, frozen=True):
    """The maximum duration of one attempt, and of a whole call."""

    timeout_seconds: float = limits.CLIENT_TIMEOUT_SECONDS
    deadline_seconds: float = limits.CLIENT_DEADLINE_SECONDS

    def __post_init__(self) -> None:
        for name in self.__struct_fields__:
            seconds = getattr(self, name)
            refuse_timedelta(seconds, name)
            if not isinstance(seconds, Real):
                raise TypeError(f"{name} must be a number of seconds, and not {type(seconds).__name__} {seconds!r:.80}")
            if seconds != seconds:
                raise ValueError(f"{name} must be a number of seconds, and not nan")

    def end_of_patience(self, now: float, until: float) -> float:
        """Return when to give up an attempt that may last `until` then, if no node responds to a probe either.

        Near the deadline of the call, which has then shortened the attempt, leave time for others: probes can be lost, too.
        """
        seconds = until - now
        is_near = seconds < 0.99 * self.timeout_seconds or self.deadline_seconds < 2 * self.timeout_seconds
        return now + seconds * _PATIENT_SHARE if is_near else until


class ResponseTimes:
    """The smoothed time of responses and its variation, as TCP has them for its timeout (RFC 6298)."""

    def __init__(self) -> None:
        self.mean_seconds: float | None = None
        self._variation_seconds = 0.0

    def add(self, seconds: float) -> None:
        """Note the time of one response."""
        mean_seconds = self.mean_seconds
        if mean_seconds is None:
            self.mean_seconds, self._variation_seconds = seconds, seconds / 2
        else:
            self._variation_seconds += (abs(seconds - mean_seconds) - self._variation_seconds) / 4
            self.mean_seconds = mean_seconds + (seconds - mean_seconds) / 8

    @property
    def longest_seconds(self) -> float | None:
        """A time that few responses exceed, or None before the first one."""
        return None if self.mean_seconds is None else self.mean_seconds + 4 * self._variation_seconds


def attempt_seconds(
    remaining_seconds: float,
    timeouts_count: int,
    longest_seconds: float,
    is_slow: bool = False,
    *,
    usual_seconds: float | None = None,
    calls_count: int = 0,
    size_bytes: int = 0,
) -> float:
    """Return after what time the response of a node is late, so that a silent one leaves time for the others.

    `timeouts_count` is the number of attempts of this call that have timed out. The shares are 1, 2, 4, 4 and 4 fifteenths of
    the deadline, because several nodes can be silent. With a long deadline the attempts are shorter. With `is_slow`, a healthy
    node may need seconds for the response, so the first attempt gets half of the time.

    `usual_seconds` is `ResponseTimes.longest_seconds`. If it is short, so is the first attempt, unless the client has many calls
    in progress or the request is large. If it is long, the cluster is overloaded, and an early retry would add to the load.
    """
    if is_slow:
        return max(0.0, min(longest_seconds, remaining_seconds / (1 if timeouts_count else 2)))
    share_seconds = remaining_seconds / (15, 7, 3, 2, 1)[min(timeouts_count, 4)]
    doubled_seconds = CLIENT_FIRST_ATTEMPT_SECONDS * 2.0 ** min(timeouts_count, 16)
    # If pauses and quick failures use up the deadline, the shares stop growing, and a slow node would never get more time.
    shortest_seconds = CLIENT_SHORTEST_ATTEMPT_SECONDS if timeouts_count < 2 else CLIENT_QUICK_ATTEMPT_SECONDS
    wanted_seconds = min(max(share_seconds, shortest_seconds), doubled_seconds)
    if usual_seconds is not None:
        if not timeouts_count:
            load_seconds = calls_count * _SECONDS_PER_CALL + size_bytes * _SECONDS_PER_BYTE
            wanted_seconds = min(wanted_seconds, CLIENT_QUICK_ATTEMPT_SECONDS + load_seconds)
        # A quarter, so that the time is still enough for other nodes if this one has gone silent since. But near the
        # deadline, a quarter would end each attempt just before its response.
        patience_seconds = max(remaining_seconds / 4, CLIENT_QUICK_ATTEMPT_SECONDS)
        wanted_seconds = max(wanted_seconds, min(usual_seconds, patience_seconds))
    return max(0.0, min(wanted_seconds, longest_seconds, remaining_seconds))


def pause_seconds(rounds_count: int, chance: float) -> float:
    """Return the pause after `rounds_count` rounds without success. `chance`, in [0, 1), is random, to spread the clients."""
    longest = min(CLIENT_RETRY_LAST_SECONDS, CLIENT_RETRY_FIRST_SECONDS * 2.0 ** min(rounds_count, 16))
    return longest * (0.5 + chance / 2)


def busy_pause_seconds(asked_seconds: float, rounds_count: int, remaining_seconds: float, chance: float) -> float:
    """Return the pause after a full node has asked for one. It grows with the rounds, but leaves time for more."""
    return min(max(1.0, asked_seconds) * min(1 + rounds_count, _BUSY_ROUNDS_COUNT), remaining_seconds / 8) * (1 + chance)
