"""Compares the responses to writes with what the cluster has committed.

Every write has a unique encoding, so each committed command of a client can be traced back to its write. These rules are checked:

- An acknowledged write is committed at the index that its response reports.
- A rejected write is never committed.
- A write in a client session may be committed once for each attempt, but the client must receive the result of the first
  execution.
"""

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
    #: The write had no effect, and will never have one.
    NOT_DONE = "not done"
    #: The write may take effect at any time, or never.
    UNKNOWN = "unknown"


@dataclass(slots=True)
class ClientWrite:
    """One write of a client, with all its attempts."""

    client: str
    command: bytes
    began_at: float
    #: Whether the write has a serial number in a client session, so that it can be retried safely.
    is_repeatable: bool = False
    attempts_count: int = 1
    outcome: Outcome | None = None
    #: The log index that the most recent acknowledgement reported.
    acknowledged_index: int | None = None
    #: The result that the most recent acknowledgement reported.
    acknowledged_result: Any = None
    #: The log indexes at which the write was committed, in ascending order.
    indexes: list[int] = field(default_factory=list)


class AcknowledgedWrites:
    """Records all client writes of one simulation run, and checks their responses against the committed log."""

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
        """Submit a write to a node, and return a Deferred for the response. The response is also recorded and checked.

        Call this from a callback of the node's simulated process.
        """

        def acknowledged(applied: Applied) -> Applied:
            write.outcome, write.acknowledged_index, write.acknowledged_result = Outcome.DONE, applied.index, applied.result
            self.acknowledged_count += 1
            # Check in a separate simulator event, because the simulator reports a commit only after the current event.
            self._world.clock.schedule(0.0, None, self._check_acknowledged, (write,))
            return applied

        def failed(failure: Failure) -> Failure:
            self.failed(write, failure.value)
            return failure

        return node.service.submit(write.command).addCallbacks(acknowledged, failed)

    def failed(self, write: ClientWrite, error: BaseException | None) -> None:
        """Record that an attempt of a write has failed. `error` is None if the connection was lost.

        If the error guarantees that the write had no effect, check that the write is not committed.
        """
        if not isinstance(error, NotLeader | ProposalDropped | BadCommand):
            write.outcome = Outcome.UNKNOWN
        # The error is conclusive only for a first attempt. After a retry, an earlier attempt may have succeeded.
        elif write.attempts_count == 1:
            write.outcome = Outcome.NOT_DONE
            self._check_rejected(write)

    # --- what the cluster has done ---------------------------------------------------------------

    def committed(self, entry: Entry) -> None:
        """Record a newly committed entry. Raise `Violation` if its command is committed more often than a client has sent it."""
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
        """Raise `Violation` unless an acknowledged write is committed at the index that its response reports.

        If the response has a result, it must be the result of the write's first execution, even after a retry, unless the store
        has refused the write (`NotDone`).
        """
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
        """At the end of the run, record a coverage point for each write with an unknown outcome: committed or not."""
        for write in self._writes.values():
            if write.outcome is Outcome.UNKNOWN:
                self._world.marks.hit(f"a write with an unknown outcome was {'done' if write.indexes else 'not done'}")


def make_unique(command: bytes, name: str) -> bytes:
    """Return an equivalent JSON command whose bytes are unique to `name`.

    The bits of `name` are encoded as spaces and tabs, and inserted before the first JSON value, where they have no meaning.
    """
    digits = "".join(f"{byte:08b}" for byte in name.encode())
    return command.replace(b":", b":" + digits.translate({ord("0"): " ", ord("1"): "\t"}).encode(), 1)
