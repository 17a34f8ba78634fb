"""Reports how far a command with several writes has come, so that its exit code never wrongly means "nothing was done"."""

from collections.abc import Iterator
from contextlib import contextmanager

from hraft import errors
from hraft.cli.session import Session
from hraft.client.errors import OutcomeUnknown


class PartlyWritten(OutcomeUnknown):
    """Some of the keys were written, and others were not. Writing all of them again is harmless."""


class Tally:
    """Counts the progress of a bulk write or deletion, for the message after a failure.

    `done_count` is the number of finished keys. `pending_count` is the number of keys in the request that is still in flight.
    A command that writes something other than keys, such as users or files, passes that plural as `noun`.
    """

    def __init__(self, keys_count: int, verb: str, participle: str, noun: str) -> None:
        self.done_count = self.pending_count = 0
        self.has_changed = False
        self._keys_count, self._verb, self._participle = keys_count, verb, participle
        self._noun = noun

    def add(self, keys_count: int, has_changed: bool = True) -> None:
        """Count the keys of a request that has succeeded."""
        self.done_count, self.pending_count = self.done_count + keys_count, 0
        self.has_changed |= has_changed

    def __str__(self) -> str:
        maybe = f", and {self.pending_count} more may have been" if self.pending_count else ""
        done = f"{self.done_count:,} of {self._keys_count:,} {self._noun} were {self._participle}{maybe}"
        return f"{done}; run the command again to {self._verb} the rest"


@contextmanager
def reporting(
    session: Session, keys_count: int, verb: str = "write", participle: str = "written", noun: str = "keys"
) -> Iterator[Tally]:
    """Yield a `Tally` in which the block counts its progress, and report that progress if the block is interrupted.

    A HraftError or OSError becomes PartlyWritten if any key may have changed, and otherwise propagates unchanged. A
    BrokenPipeError comes from stdout, so it always propagates. After a signal, the progress is printed to stderr.
    """
    tally = Tally(keys_count, verb, participle, noun)
    try:
        yield tally
    except PartlyWritten, BrokenPipeError:
        raise
    except (errors.HraftError, OSError) as error:
        if not isinstance(error, errors.OutcomeUnknown):
            if not tally.has_changed:
                raise
            tally.pending_count = 0
        raise PartlyWritten(f"{tally}. The next request failed: {errors.format_error(error)}") from error
    except SystemExit, KeyboardInterrupt:
        session.printing.error(PartlyWritten.__name__, str(tally))
        raise
