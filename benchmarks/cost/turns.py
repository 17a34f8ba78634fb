"""How the client makes the nodes take turns: it sends an order to one node at a time, and waits for the node's report."""

from collections import Counter
from multiprocessing.connection import Connection
from typing import Literal, NamedTuple

from benchmarks.cost.clock import Clock

#: "run" handles the events and timers that are ready. "start" starts counting from zero, and "count" asks for the counts.
Order = Literal["run", "start", "count"]

#: Time passes this far beyond a timer, so that a rounding error cannot keep the timer from firing.
_MARGIN_SECONDS = 1e-6


class Report(NamedTuple):
    """A node's response to an order."""

    has_worked: bool
    #: The value of `Clock.passed_seconds` at which the node's next timer is due.
    due_seconds: float
    counts: Counter[str] | None = None


class Nodes:
    """The client's control over the nodes and over time."""

    def __init__(self, connections: list[Connection], clock: Clock) -> None:
        self._connections = connections
        self._clock = clock
        self._due_seconds = 0.0

    def run(self) -> None:
        """Let the nodes work until all of them are idle."""
        reports = self._order("run")
        while any(report.has_worked for report in reports):
            reports = self._order("run")
        self._due_seconds = min(report.due_seconds for report in reports) + _MARGIN_SECONDS

    def let_pass(self, seconds: float) -> None:
        """Advance the clocks, and let the nodes work whenever one of their timers is due."""
        until_seconds = self._clock.passed_seconds + seconds
        while self._due_seconds < until_seconds:
            self._clock.passed_seconds = max(self._clock.passed_seconds, self._due_seconds)
            self.run()
        self._clock.passed_seconds = until_seconds

    def start_counting(self) -> None:
        """Make the nodes count from zero."""
        self._order("start")

    def counts(self) -> Counter[str]:
        """Return the number of bytecodes of each module, for all nodes together."""
        total = Counter[str]()
        for report in self._order("count"):
            total.update(report.counts)
        return total

    def _order(self, order: Order) -> list[Report]:
        reports = []
        for connection in self._connections:
            connection.send((order, self._clock.passed_seconds))
            reports.append(connection.recv())
        return reports
