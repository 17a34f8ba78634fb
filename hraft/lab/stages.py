"""The four stages of `hraft lab check`, and the search for a short counterexample in one stage."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import NamedTuple

from hraft.lab import scenarios
from hraft.lab.failures import CodeError, Failure
from hraft.lab.moves import Level, Run, RunFailed
from hraft.lab.runner import Step
from hraft.lab.shrinking import Shrinker
from hraft.lab.student_file import Process, StudentFile, silenced

DEFAULT_RUNS_COUNT = 1500
#: After a failure, the search goes on for some runs, because another failure may shrink further. It stops if the steps are few.
_FURTHER_RUNS_COUNT, _FURTHER_FAILURES_COUNT, _FEW_STEPS_COUNT = 200, 6, 8


class Stage(NamedTuple):
    """A part of the check, with the methods that the student must write before it, in a useful order."""

    title: str
    level: Level
    methods: tuple[str, ...] = ()


STAGES = (
    Stage(
        "elections",
        Level.ELECTIONS,
        ("on_election_timeout", "on_request_vote", "on_request_vote_response", "on_heartbeat_timeout", "on_append_entries"),
    ),
    Stage("replication", Level.COMMANDS, ("on_command", "on_append_entries_response")),
    Stage("lost, duplicated and reordered messages", Level.NETWORK_FAULTS),
    Stage("crashes", Level.CRASHES),
)


@dataclass
class Result:
    """How much a search has tried, and its first failure with the shortest steps that fail, if there is one."""

    runs_count: int = 0
    events_count: int = 0
    failure: Failure | None = None
    steps: list[Step] | None = None


def search(file: StudentFile, level: Level, runs_count: int, seed: int, on_run: Callable[[int], object] = int) -> Result:
    """Try runs until one fails, and shrink that run. `on_run` gets the number of runs that have passed.

    Raises CodeError if the nodes cannot start. The same arguments give the same result on each machine.
    """
    result = Result()
    processes: dict[str, Process] = {}
    while result.runs_count < runs_count:
        with silenced():
            run = _try_with_shared_processes(file, level, seed, result.runs_count, processes)
        result.runs_count += 1
        result.events_count += run.cluster.events_count
        if run.runner.failure:
            result.failure = run.runner.failure
            with silenced():
                result.steps = _shortest_failure(file, run, seed, result.runs_count)
            break
        on_run(result.runs_count)
    return result


def _try_with_shared_processes(file: StudentFile, level: Level, seed: int, number: int, processes: dict[str, Process]) -> Run:
    """Try a run with the processes of earlier runs, because executing a file with a dataclass takes longer than a whole run.

    A failure could then come from a global variable of an earlier run. So it only counts if new processes repeat it.
    """
    with suppress(CodeError):
        run = _try_run(file, level, seed, number, processes)
        if run.runner.failure is None:
            return run
    processes.clear()
    return _try_run(file, level, seed, number)


def _try_run(file: StudentFile, level: Level, seed: int, number: int, processes: dict[str, Process] | None = None) -> Run:
    chance = Random(f"{seed} {level.value} {number}")
    scenario, size = scenarios.choose(number, level)
    run = Run(file, size, level, chance, processes)
    try:
        scenario(run)
        can_replicate = run.cluster.entries_count != 0
        if can_replicate and (scenario is scenarios.new_cluster or chance.random() < 0.25):
            is_cut = level >= Level.NETWORK_FAULTS and chance.random() < 0.5
            run.check_liveness(chance.sample(run.names, size // 2) if is_cut else ())
    except RunFailed:
        pass
    return run


def _shortest_failure(file: StudentFile, failed: Run, seed: int, next_number: int) -> list[Step]:
    shrinker = Shrinker(file)
    found = [shrinker.shrink(failed.steps)]
    for number in range(next_number, next_number + _FURTHER_RUNS_COUNT):
        if min(map(len, found)) <= _FEW_STEPS_COUNT or len(found) > _FURTHER_FAILURES_COUNT or shrinker.is_exhausted:
            break
        run = _try_run(file, failed.level, seed, number)
        if run.runner.failure:
            found.append(shrinker.shrink(run.steps))
    return min(found, key=len)
