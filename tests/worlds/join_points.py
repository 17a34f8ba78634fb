"""Counts the coverage points of joins, withdrawals and `ends_lease`, from the commands that the nodes apply."""

from collections.abc import Callable
from typing import Any

from hraft.feature_level import JOIN_LEVEL
from hraft.kv.commands import DeleteRange, Once, Put, Transaction, Withdraw, decode_command
from hraft.kv.results import Transacted
from hraft.simulation.machine.node import Observer, SimulatedNode


class JoinPoints(Observer):
    """Calls `hit` with the name of each coverage point that a command reaches."""

    def __init__(self, hit: Callable[[str], object]) -> None:
        self._hit = hit
        self._index = 0
        #: The session id and the serial number of each join in the log.
        self._tickets: set[tuple[int, int]] = set()

    def applied(self, node: SimulatedNode, index: int, command: bytes, result: Any) -> None:
        if index <= self._index:
            return
        self._index = index
        decoded = decode_command(command)
        simple = decoded.command if isinstance(decoded, Once) else decoded
        if isinstance(simple, Withdraw):
            if result.deleted_count:
                self._hit("a withdrawal followed its join")
            if any((simple.client, serial) not in self._tickets for serial in simple.serials):
                self._hit("a withdrawal preceded its join")
        elif isinstance(simple, Transaction):
            if simple.join and isinstance(decoded, Once):
                self._tickets.add((decoded.client, decoded.serial))
            if isinstance(result, Transacted) and result.succeeded:
                self._succeeded(node, simple)

    def _succeeded(self, node: SimulatedNode, transaction: Transaction) -> None:
        if transaction.join:
            self._hit("a join has granted a lease")
        for operation in transaction.then:
            if isinstance(operation, DeleteRange) and operation.ends_lease:
                self._hit("a last write has ended its lease")
            elif isinstance(operation, Put) and operation.key.endswith(b"%016x" % operation.lease):
                self._lock_key_put(node)

    def _lock_key_put(self, node: SimulatedNode) -> None:
        if node.running.runtime.applier.configuration.feature_level < JOIN_LEVEL:
            self._hit("a lock fell back to a grant and a put")
