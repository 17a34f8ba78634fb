"""Run the mutation tests: each bug of `bugs.py` and `lock_bugs.py` must be found in a copy of hraft.

    python -m tests.release.planted --jobs 2    all bugs
    python -m tests.release.planted D5b L4      some bugs

A bug is found if a check of the simulator, or a test that the bug names, fails only with the bug. A crash of the simulator does
not count. The exit status is 1 unless all bugs are found.
"""

import argparse
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from subprocess import TimeoutExpired

from tests.release.planted.bugs import BUGS, Bug
from tests.release.planted.lock_bugs import LOCK_BUGS
from tests.release.planted.search import first_failure, search

ALL_BUGS = (*BUGS, *LOCK_BUGS)


def main(arguments: Sequence[str]) -> int:
    """Run the command line, and return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.release.planted", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seeds", type=int, default=100, help="the most simulation runs for each bug (default 100)")
    parser.add_argument("--jobs", type=int, default=1, help="the number of parallel processes (default 1)")
    parser.add_argument("rules", nargs="*", help="ids of bugs, such as E1a (default: all)")
    options = parser.parse_args(arguments)
    unknown = sorted(set(options.rules) - {bug.rule for bug in ALL_BUGS})
    if unknown:
        parser.error(f"no such bug: {', '.join(unknown)}; see the tables in tests/release/planted")
    bugs = [bug for bug in ALL_BUGS if not options.rules or bug.rule in options.rules]

    with ThreadPoolExecutor(options.jobs) as pool:
        missed = _missed_by_simulator([bug for bug in bugs if not bug.tests], range(options.seeds), pool)
        missed += _missed_by_tests([bug for bug in bugs if bug.tests], pool)
    _report(f"{len(bugs) - len(missed)} of {len(bugs)} found; missed: {', '.join(bug.rule for bug in missed) or 'none'}")
    return 1 if missed else 0


def _missed_by_simulator(bugs: list[Bug], seeds: range, pool: ThreadPoolExecutor) -> list[Bug]:
    missed = []
    failed_seeds = set()
    for bug, outcome in zip(bugs, pool.map(lambda bug: search(bug, seeds), bugs), strict=True):
        if outcome.seed is None:
            missed.append(bug)
            result = f"MISSED: {outcome.message or 'all runs passed'}"
        else:
            failed_seeds.add(outcome.seed)
            result = f"seed {outcome.seed}: {outcome.message}"
        _report(f"{bug.rule:7} {bug.what}\n        {result}")
    # A seed that also fails without a mutation would seem to find every bug.
    control = search(None, sorted(failed_seeds))
    if control.message:
        _report(f"the results are invalid, because a run fails without a mutation: {control}")
        return bugs
    return missed


def _missed_by_tests(bugs: list[Bug], pool: ThreadPoolExecutor) -> list[Bug]:
    controls = pool.map(lambda tests: first_failure(None, tests), {bug.tests for bug in bugs})
    if failures := [failure for failure in controls if failure]:
        _report(f"the results would be invalid, because these tests fail without a mutation: {', '.join(failures)}")
        return bugs
    missed = []
    for bug, search_in_tests in [(bug, pool.submit(first_failure, bug, bug.tests)) for bug in bugs]:
        try:
            failure, reason = search_in_tests.result(), "all tests passed"
        except (RuntimeError, TimeoutExpired) as error:
            failure, reason = "", str(error)
        if not failure:
            missed.append(bug)
        _report(f"{bug.rule:7} {bug.what}\n        {failure or f'MISSED: {reason}'}")
    return missed


def _report(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
