"""A sample of the worlds with real clients, and their command. `python -m tests.worlds --clients --seeds 200` runs more."""

import os
import subprocess
import sys
from dataclasses import replace
from io import StringIO

import pytest

from hraft.simulation.machine.world_config import draw_shape
from tests.worlds.__main__ import EXIT_USAGE, main
from tests.worlds.clients.plan import FAULT_KINDS, JOB_KINDS, PROGRAMS_COUNT, Fault, Job, Plan, draw_plan
from tests.worlds.clients.run import run, shrink
from tests.worlds.result import WorldResult

pytestmark = pytest.mark.integration


@pytest.mark.scenario("C20", "C21", "C22", "C23")
@pytest.mark.parametrize(("way", "first"), [("all", 0), ("balancer", 1)])
def test_every_job_passes_its_checks_under_every_fault(way, first):
    faults = tuple(Fault(8 + 4 * place, kind, 3, None, 0) for place, kind in enumerate(FAULT_KINDS[first::2]))
    jobs = tuple(Job(place % PROGRAMS_COUNT, kind) for place, kind in enumerate(2 * JOB_KINDS))

    result = run(Plan(first, 3, way, faults, jobs))

    assert result.rule == "", f"{result.last_events}\n{result.detail}"
    assert {f"the job {kind}" for kind in JOB_KINDS} <= set(result.marks)
    assert {f"the fault {fault.kind}" for fault in faults} <= set(result.marks)


def test_locks_and_jobs_work_before_and_after_a_leader_crashes_while_it_raises_the_level():
    jobs = tuple(Job(program, kind) for program in range(PROGRAMS_COUNT) for kind in ("lock", "once"))

    result = run(Plan(0, 3, "all", (), jobs, has_upgrade=True))

    assert result.rule == "", f"{result.last_events}\n{result.detail}"
    assert set() == {
        "a lock fell back to a grant and a put",
        "a leader crashed while it raised the level",
        "the feature level was raised",
        "a join has granted a lease",
        "a last write has ended its lease",
    } - set(result.marks)


def test_a_seed_has_the_same_events_in_a_process_with_other_string_hashes():
    command = [sys.executable, "-m", "tests.worlds", "--clients", "--seed", "3"]

    other = subprocess.run(command, env={**os.environ, "PYTHONHASHSEED": "random"}, capture_output=True, text=True, check=True)

    assert f"trace {run(draw_plan(3)).trace_hash}" in other.stdout


def test_shrinking_keeps_the_rule_that_was_broken():
    plan = draw_plan(0)
    fault, job = plan.faults[1], plan.jobs[0]

    def fails_with_both(smaller):
        rule = "the first rule" if fault in smaller.faults and job in smaller.jobs else "another rule"
        return WorldResult(smaller, draw_shape(0), rule)

    smallest = shrink(fails_with_both(plan), fails_with_both)

    assert smallest.selection == replace(plan, faults=(fault,), jobs=(job,))
    assert smallest.selection.command() == "python -m tests.worlds --clients --seed 0 --shrink"


@pytest.mark.parametrize("option", [("--nodes", "3"), ("--faults", "crash"), ("--seconds", "5")])
def test_options_of_the_other_worlds_are_refused(option):
    assert main(["--clients", "--seed", "0", *option], StringIO()) == EXIT_USAGE


def test_programs_restart_with_their_cache_in_an_outage_and_catch_up():
    faults = (Fault(15, "kill", 9, 0, 0), Fault(32, "restore", 3, None, 0))
    jobs = (Job(0, "count"), *(Job(program, "cache") for program in range(PROGRAMS_COUNT)))

    result = run(Plan(0, 1, "all", faults, jobs))

    assert result.rule == "", f"{result.last_events}\n{result.detail}"
    assert {"a mirror began with its cache", "a mirror has caught up from its cache"} <= set(result.marks)


def test_clients_behind_a_load_balancer_continue_in_a_restored_cluster_that_is_busy():
    faults = (Fault(8, "busy", 25, 0, 0), Fault(9, "restore", 4, 0, 0))
    jobs = tuple(Job(program, kind) for program in range(PROGRAMS_COUNT) for kind in ("count", "keys"))

    result = run(Plan(7, 1, "hidden", faults, jobs))

    assert result.rule == "", f"{result.last_events}\n{result.detail}"


def test_a_call_returns_to_the_node_that_serves_other_calls_after_a_dead_connection_to_it():
    """An outdated name has left an idle connection that leads nowhere, and the other two nodes are unresponsive."""
    faults = (
        Fault(8.0, "forget", 13.9, None, 1),
        Fault(9.4, "kill", 31.6, None, 2),
        Fault(10.8, "silent_proxy", 31.9, None, 0),
        Fault(22.7, "kill", 5.7, 0, 1),
        Fault(23.0, "stale_names", 14.3, None, 2),
        Fault(23.9, "stale_names", 5.3, 2, 2),
        Fault(37.4, "silent_proxy", 31.0, 1, 1),
        Fault(37.7, "forget", 4.2, None, 0),
    )
    programs_by_kind = {
        "count": (0, 1, 2),
        "operate": (1, 2),
        "cache": (0, 1),
        "close": (0, 1, 2),
        "settings": (1, 2),
        "once": (0, 1, 2),
        "semaphore": (0, 2),
        "flood": (0, 1, 2),
    }
    jobs = tuple(Job(program, kind) for kind, programs in programs_by_kind.items() for program in programs)

    result = run(Plan(600621, 3, "all", faults, jobs))

    assert result.rule == "", f"{result.last_events}\n{result.detail}"
