"""What the judge and the processes of the programs tell each other. Times are monotonic, which all processes share on Linux."""

from collections import Counter
from dataclasses import dataclass, field

TTL_SECONDS = 15
USER, PASSWORD = "root", "only-for-the-benchmark"
SETTING = "config/0"


@dataclass(frozen=True)
class Job:
    """What the programs do. The first `contenders_count` of them also compete for a lock and in an election."""

    client: str
    urls: list[str]
    replica_urls: list[str]
    cacert: str | None
    mirrors_count: int
    contenders_count: int
    prefix: str = "workers/"
    #: Whether a program that fails to start is started again, as a supervisor would do.
    restarts: bool = False


@dataclass
class Turn:
    """The time in which a program has believed that it holds a lock, or leads."""

    name: str
    fence: int
    began: float
    ended: float


@dataclass
class Report:
    """What programs have seen since their start. `arrivals` has the time at which each got one change."""

    counts: Counter[str] = field(default_factory=Counter)
    errors: Counter[str] = field(default_factory=Counter)
    examples: dict[str, str] = field(default_factory=dict)
    arrivals: list[float] = field(default_factory=list)
    turns: list[Turn] = field(default_factory=list)

    def add(self, other: Report) -> None:
        """Include the report of another process."""
        self.counts += other.counts
        self.errors += other.errors
        self.examples |= other.examples
        self.arrivals += other.arrivals
        self.turns += other.turns

    def overlaps_count(self) -> int:
        """Count the turns that began before one with the same name and a lower fence had ended."""
        count, ends = 0, dict[str, float]()
        for turn in sorted(self.turns, key=lambda turn: turn.fence):
            end = ends.get(turn.name, 0.0)
            count += turn.began < end
            ends[turn.name] = max(end, turn.ended)
        return count
