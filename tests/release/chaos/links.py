"""The state of the network between the nodes, and the interface of its implementations."""

import socket
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Protocol

from tests.release.chaos.security import Security, Users

#: Share of the packets that a lossy node loses.
LOSS_PERCENT = 25


@dataclass(frozen=True, slots=True)
class Conditions:
    """The current faults. `cuts` has pairs of nodes whose first node cannot reach the second; the others are names of nodes."""

    cuts: frozenset[tuple[str, str]] = frozenset()
    lossy: frozenset[str] = frozenset()
    slow: frozenset[str] = frozenset()

    @staticmethod
    def together(all_conditions: Iterable[Conditions]) -> Conditions:
        """Combine several conditions."""
        found = tuple(all_conditions)
        return Conditions(
            frozenset[tuple[str, str]]().union(*(one.cuts for one in found)),
            frozenset[str]().union(*(one.lossy for one in found)),
            frozenset[str]().union(*(one.slow for one in found)),
        )


@dataclass(frozen=True, slots=True)
class Place:
    """How to run a node: its options, a command prefix, and its address for clients."""

    options: tuple[str, ...]
    prefix: tuple[str, ...]
    http_host: str
    http_port: int


class Network(Protocol):
    """The links between nodes. Clients can always reach every node, so an isolated node must reject requests itself."""

    kind: str
    #: The TLS settings; None without TLS.
    security: Security | None
    users: Users | None

    def add(self, name: str) -> Place: ...

    def apply(self, conditions: Conditions) -> None:
        """Replace the current conditions."""

    def dial(self, place: Place, seconds: float) -> socket.socket:
        """Connect a client to a node's HTTP port. Raises OSError."""

    def close(self) -> None:
        """Remove everything. Can be called twice."""
