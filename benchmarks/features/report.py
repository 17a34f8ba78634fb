"""The table and the headline."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from statistics import median


@dataclass(frozen=True)
class Times:
    """The cost of one call in one round, in ms."""

    wall: float
    client_cpu: float
    nodes_cpu: float

    @property
    def cpu(self) -> float:
        return self.client_cpu + self.nodes_cpu


@dataclass(frozen=True)
class Row:
    """The rounds of one interface on one system, and the same rounds of its counterpart, which is etcd or a floor."""

    work: str
    interface: str
    system: str
    rounds: Sequence[Times]
    counterpart: str
    counterpart_rounds: Sequence[Times]
    is_beside_etcd: bool

    def ratio(self, field: str) -> float:
        """Return the median of the ratios within each round, because the speed of a machine varies between rounds."""
        pairs = zip(self.rounds, self.counterpart_rounds, strict=True)
        return float(median(getattr(own, field) / getattr(other, field) for own, other in pairs))


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def _times(rounds: Sequence[Times]) -> list[str]:
    wall = median(times.wall for times in rounds)
    client = median(times.client_cpu for times in rounds)
    nodes = median(times.nodes_cpu for times in rounds)
    return [_number(wall), f"{_number(client)} + {_number(nodes)}"]


def table(rows: Sequence[Row]) -> Iterator[str]:
    """Yield the lines of a Markdown table with the medians of the rounds."""
    times = ["wall, ms", "CPU of client + nodes, ms"]
    heads = ["work", "interface", "system", *times, "counterpart", *times, "wall ratio", "CPU ratio"]
    yield f"| {' | '.join(heads)} |"
    yield "| --- " * len(heads) + "|"
    for row in rows:
        cells = [row.work, row.interface, row.system, *_times(row.rounds), row.counterpart, *_times(row.counterpart_rounds)]
        cells += [f"{row.ratio('wall'):,.2f}", f"{row.ratio('cpu'):,.2f}"]
        yield f"| {' | '.join(cells)} |"


def headline(rows: Sequence[Row]) -> Iterator[str]:
    """Yield for each system how many rows are at or ahead of etcd, and the worst gap of each interface.

    Rows with a floor do not count. A plain list of the worst rows would show only commands, which all wait for Python to start.
    """
    compared = [row for row in rows if row.is_beside_etcd]
    for system in dict.fromkeys(row.system for row in compared):
        own = [row for row in compared if row.system == system]
        behind = [row for row in own if _is_behind(row, "wall")]
        cpu_count = sum(not _is_behind(row, "cpu") for row in own)
        yield f"{system} is at or ahead of etcd in {len(own) - len(behind)} of {len(own)} rows, and in {cpu_count} by CPU time."
        if behind:
            yield "The worst gap of each interface:"
        worst: dict[str, Row] = {}
        for row in sorted(behind, key=lambda row: row.ratio("wall"), reverse=True):
            worst.setdefault(row.interface, row)
        for row in worst.values():
            wall, cpu = row.ratio("wall"), row.ratio("cpu")
            yield f"- {row.work}, {row.interface}: {wall:.2f} times the wall time, {cpu:.2f} times the CPU time"


def _is_behind(row: Row, field: str) -> bool:
    return round(row.ratio(field), 2) > 1  # As the table shows it.
