"""What a seed determines in advance: the nodes, how clients reach them, the faults and the jobs."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import NamedTuple

PROGRAMS_COUNT = 3
#: Faults come in bursts. Progress is judged in the calm between them, and while those go on that leave a way to the cluster.
BURSTS_AT_SECONDS = (8, 22, 36)
#: No job begins after this time.
JOBS_SECONDS = 50.0
#: `hraft.simulation.clients.faults` describes them.
FAULT_KINDS = (
    *("kill", "power", "pause", "partition", "restore", "full_store", "rights", "old_release"),
    *("cut", "stale_names", "refusing_proxy", "silent_proxy", "forget", "lossy", "lost_responses", "slow", "overload", "freeze"),
    *("failing_proxy", "busy"),
)
#: Faults that leave a way to the cluster, which the client has to find. They are twice as common, and mostly last long.
_DETOURS = ("stale_names", "refusing_proxy", "silent_proxy", "failing_proxy", "forget", "busy")
#: Faults that matter most together.
_PAIRS = (
    # The first leaves an outcome unknown, and the second refuses the retry.
    *(("lost_responses", "old_release"), ("lost_responses", "rights"), ("lost_responses", "full_store")),
    # The only quick responses are errors.
    ("failing_proxy", "busy"),
)
JOB_KINDS = (
    "count",
    "flood",
    "keys",
    "lease",
    "lock",
    "semaphore",
    "wide_semaphore",
    "elect",
    "once",
    "watch",
    "mirror",
    "settings",
    "cache",
    "observe",
    "operate",
    "ranges",
    "operations",
    "break_locks",
    "close",
)
#: Jobs that a world always has with these faults, because they would meet too rarely by chance.
_JOB_FOR_FAULT = {"full_store": "once", "forget": "flood", "restore": "mirror"}
#: The endpoints: all nodes; one node; a balancer that the nodes advertise; a balancer before nodes that clients cannot reach.
WAYS = ("all", "one", "balancer", "hidden")


class Fault(NamedTuple):
    """`node` is the number of a node, or None for the leader of that moment. Each kind uses `node`, `program`, or neither."""

    at_seconds: float
    kind: str
    seconds: float
    node: int | None
    program: int


class Job(NamedTuple):
    program: int
    kind: str


@dataclass(frozen=True, slots=True)
class Plan:
    """One world. Shrinking removes faults and jobs."""

    seed: int
    nodes_count: int
    way: str
    faults: tuple[Fault, ...]
    jobs: tuple[Job, ...]
    #: What a request costs a node. Bursts then wait in a queue, but so briefly that the rules of progress still hold.
    request_seconds: float = 0.0

    def command(self) -> str:
        """Return the command line that runs this world, or that shrinks the world of its seed to it."""
        shrink = "" if self == draw_plan(self.seed) else " --shrink"
        return f"python -m hraft.simulation --clients --seed {self.seed}{shrink}"

    def describe(self) -> str:
        """Return the plan in one line."""
        faults = ", ".join(dict.fromkeys(fault.kind for fault in self.faults)) or "none"
        jobs = ", ".join(dict.fromkeys(job.kind for job in self.jobs)) or "none"
        return f"endpoints: {self.way}; {len(self.faults)} faults: {faults}; {len(self.jobs)} jobs: {jobs}"


def draw_plan(seed: int) -> Plan:
    """Draw a plan. It has some kinds of faults and jobs and not others, because one that comes with all others hides."""
    chance = Random(f"{seed}/plan")
    nodes_count = chance.choice((1, 3, 3, 3, 3, 3, 5))
    groups = [("kill",), *chance.sample([*((kind,) for kind in FAULT_KINDS + _DETOURS), *_PAIRS], chance.randint(2, 4))]
    faults = []
    for burst_at_seconds in BURSTS_AT_SECONDS:
        for group in chance.choices(groups, k=chance.randint(2, 3)):
            at_seconds, program = burst_at_seconds + chance.uniform(0, 3), chance.randrange(PROGRAMS_COUNT)
            for kind in group:
                is_long = chance.random() < (0.7 if kind in _DETOURS else 0.3)
                seconds = chance.uniform(10, 40) if is_long else chance.uniform(0.5, 6)
                node = None if chance.random() < 0.4 else chance.randrange(nodes_count)
                faults.append(Fault(round(at_seconds, 1), kind, round(seconds, 1), node, program))
                at_seconds += chance.uniform(0, 1.5)
    kinds = ["count", *chance.sample(JOB_KINDS, chance.randint(3, 6))]
    kinds += [_JOB_FOR_FAULT[fault.kind] for fault in faults if fault.kind in _JOB_FOR_FAULT]
    kinds += ["elect"] if "observe" in kinds else []
    jobs = [Job(program, kind) for kind in dict.fromkeys(kinds) for program in range(PROGRAMS_COUNT)]
    return Plan(
        seed=seed,
        nodes_count=nodes_count,
        way=chance.choices(WAYS, (3, 1, 1, 1))[0],
        faults=tuple(sorted(faults, key=lambda fault: fault.at_seconds)),
        jobs=tuple(job for job in jobs if chance.random() < 0.7),
        request_seconds=Random(f"{seed}/costs").choices((0.0, 0.0002, 0.001), (8, 1, 1))[0],
    )
