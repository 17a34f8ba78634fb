"""Run the mutation tests: the simulator must find each bug of `bugs.py` in a copy of hraft.

    python -m tests.release.planted --jobs 2    all bugs
    python -m tests.release.planted D5b L4      some bugs

A bug is found if a check of the simulator fails in a run that passes without the bug. A crash of the simulator does not
count. The exit status is 1 unless all bugs are found.
"""

import argparse
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from tests.release.planted.bugs import BUGS
from tests.release.planted.search import search


def main(arguments: Sequence[str]) -> int:
    """Run the command line, and return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.release.planted", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seeds", type=int, default=100, help="the most simulation runs for each bug (default 100)")
    parser.add_argument("--jobs", type=int, default=1, help="the number of parallel processes (default 1)")
    parser.add_argument("rules", nargs="*", help="ids of bugs, such as E1a (default: all)")
    options = parser.parse_args(arguments)
    unknown = sorted(set(options.rules) - {bug.rule for bug in BUGS})
    if unknown:
        parser.error(f"no such bug: {', '.join(unknown)}; see tests/release/planted/bugs.py")
    bugs = [bug for bug in BUGS if not options.rules or bug.rule in options.rules]

    missed = []
    failed_seeds = set()
    with ThreadPoolExecutor(options.jobs) as pool:
        outcomes = pool.map(lambda bug: search(bug, range(options.seeds)), bugs)
        for bug, outcome in zip(bugs, outcomes, strict=True):
            if outcome.seed is None:
                missed.append(bug.rule)
                result = f"MISSED: {outcome.message or 'all runs passed'}"
            else:
                failed_seeds.add(outcome.seed)
                result = f"seed {outcome.seed}: {outcome.message}"
            _report(f"{bug.rule:7} {bug.what}\n        {result}")

    # A seed that also fails without a mutation would seem to find every bug.
    control = search(None, sorted(failed_seeds))
    if control.message:
        _report(f"the results are invalid, because a run fails without a mutation: {control}")
        return 1
    _report(f"{len(bugs) - len(missed)} of {len(bugs)} found; missed: {', '.join(missed) or 'none'}")
    return 1 if missed else 0


def _report(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
