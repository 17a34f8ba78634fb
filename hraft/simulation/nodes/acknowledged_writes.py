"""Compares the responses to writes with what the cluster has committed.

Every write has a unique encoding, so a committed command identifies the write that it comes from. An acknowledged write must be
committed at the index in its response, and a rejected one never. A write in a client session may be committed once
for each attempt, but the client must receive the result of the first time.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from hraft.errors import BadCommand, NotLeader, ProposalDropped
from hraft.kv.results import NotDone
from hraft.node import Applied
from hraft.raft.types import Entry, EntryKind
from hraft.simulation.checks.checked_world import CheckedWorld
from hraft.simulation.machine.node import SimulatedNode
from hraft.simulation.machine.trace import Violation


class Outcome(Enum):
    """The effect of a write, as far as its client can determine it."""

    DONE = "done"
    #: It had no effect and never will have.
    NOT_DONE = "not done"
    #: It may take effect at any time, or never.
    UNKNOWN = "unknown"


@dataclass(slots=True)
class ClientWrite:
    """One write of a client, with all its attempts."""

    client: str
    command: bytes
    began_at: float
    #: Whether it has a serial number in a client session, so that it can be retried safely.
    is_repeatable: bool = False
    attempts_count: int = 1
    outcome: Outcome | None = None
    #: The index and the result in the last acknowledgement.
    acknowledged_index: int | None = None
    acknowledged_result: Any = None
    #: Where it was committed, in order.
    indexes: list[int] = field(default_factory=list)


class AcknowledgedWrites:
    """All writes of the clients of one world."""

    def __init__(self, world: CheckedWorld) -> None:
        self._world = world
        self._writes: dict[bytes, ClientWrite] = {}
        self.acknowledged_count = 0

    # --- requests of clients ---------------------------------------------------------------------

    def begin(self, client: str, command: bytes, is_repeatable: bool = False) -> ClientWrite:
        """Record a write before it is sent. Raises ValueError if the command is not unique."""
        if command in self._writes:
            raise ValueError(f"{command!r} was sent before")
        write = self._writes[command] = ClientWrite(client, command, self._world.clock.now, is_repeatable)
        return write

    def began_at(self, command: bytes) -> float:
        """Return when a client has first sent a command."""
        return self._writes[command].began_at

    def retry(self, write: ClientWrite) -> None:
        """Record another attempt of a repeatable write."""
        write.attempts_count += 1
        write.outcome = None

    def submit(self, write: ClientWrite, node: SimulatedNode) -> Deferred[Applied]:
        """Send a write to a node in an event of its process. Return its response, which is also recorded and checked."""

        def acknowledged(applied: Applied) -> Applied:
            write.outcome, write.acknowledged_index, write.acknowledged_result = Outcome.DONE, applied.index, applied.result
            self.acknowledged_count += 1
            self._world.clock.schedule(0.0, None, self._check_acknowledged, (write,))  # Commits are announced after the event.
            return applied

        def failed(failure: Failure) -> Failure:
            self.failed(write, failure.value)
            return failure

        return node.service.submit(write.command).addCallbacks(acknowledged, failed)

    def failed(self, write: ClientWrite, error: BaseException | None) -> None:
        """Record the error of a write, and check that the write is not committed if the error says so."""
        if not isinstance(error, NotLeader | ProposalDropped | BadCommand):
            write.outcome = Outcome.UNKNOWN
        elif write.attempts_count == 1:  # Otherwise an earlier attempt may have succeeded.
            write.outcome = Outcome.NOT_DONE
            self._check_rejected(write)

    # --- what the cluster has done ---------------------------------------------------------------

    def committed(self, entry: Entry) -> None:
        """Check an entry when it is committed. Raises Violation."""
        if entry.kind is not EntryKind.COMMAND:
            return
        write = self._writes.get(entry.command)
        if write is None:
            raise Violation("a command that no client has sent", f"{entry.command!r} was committed at {entry.index}")
        if len(write.indexes) >= write.attempts_count:
            raise Violation("a write was done twice", f"{entry.command!r} was committed at {write.indexes} and at {entry.index}")
        write.indexes.append(entry.index)
        self._check_rejected(write)

    def _check_rejected(self, write: ClientWrite) -> None:
        if write.outcome is Outcome.NOT_DONE and write.indexes:
            detail = f"{write.client} received the response that {write.command!r} was not done; it is entry {write.indexes[0]}"
            self._world.report(Violation("a rejected write was committed", detail))

    def _check_acknowledged(self, write: ClientWrite) -> None:
        """Check that a write is committed, and returns the result of its first execution or is refused (C1). Raises Violation."""
        if write.acknowledged_index not in write.indexes:
            raise Violation(
                "acknowledged but not committed",
                f"{write.client} received the response that {write.command!r} is entry {write.acknowledged_index}; "
                f"it was committed at {write.indexes}; the commit index is {self._world.commit_index}",
            )
        result = write.acknowledged_result
        if result is None or isinstance(result, NotDone):
            return
        results = map(self._world.committed_log.result_at, write.indexes)
        first = next(found for found in results if not isinstance(found, NotDone))
        if result != first:
            raise Violation("a write returns its first result", f"{write.command!r}: {result}, first {first}")
        if write.acknowledged_index != write.indexes[0]:
            self._world.marks.hit("a repeated write returned its first result")

    def finish(self) -> None:
        """Mark whether writes with unknown outcome were done, at the end of the world."""
        for write in self._writes.values():
            if write.outcome is Outcome.UNKNOWN:
                self._world.marks.hit(f"a write with an unknown outcome was {'done' if write.indexes else 'not done'}")


def make_unique(command: bytes, name: str) -> bytes:
    """Return the command with different JSON whitespace: blanks and tabs before its first value encode the name."""
    digits = "".join(f"{byte:08b}" for byte in name.encode())
    return command.replace(b":", b":" + digits.translate({ord("0"): " ", ord("1"): "\t"}).encode(), 1)
