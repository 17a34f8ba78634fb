"""Plant each bug in a copy of hraft, and show which unit test and how many simulated worlds are needed to find it.

    python -m tests.release.planted --jobs 2 --tests-first   whether each one is found at all
    python -m tests.release.planted --jobs 2 --write         also in how many worlds, for findings.md; some hours
    python -m tests.release.planted --worlds-only D1a S2c    some

Exit status 1: a bug was found neither by a test nor by a simulated world, or by no test although findings.md names one. Without
--tests-first also if no world has found a bug that the simulator could show. findings.md lists such bugs: they are where the
simulator's faults are too tame.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

from tests.release.planted.finders import found_by_simulator, found_by_tests
from tests.release.planted.findings import PAGE, Finding, read, write
from tests.release.planted.planted_bug import PlantedBug, plant
from tests.release.planted.table import BUGS


def parser() -> argparse.ArgumentParser:
    """Parse the command line."""
    options = argparse.ArgumentParser(prog="python -m tests.release.planted", description=(__doc__ or "").partition("\n")[0])
    options.add_argument("--seeds", type=int, default=300, help="worlds to try for each bug (default 300)")
    options.add_argument("--seconds", type=float, default=60.0, help="simulated, of each world (default 60)")
    options.add_argument("--limit", type=float, default=300.0, help="real seconds for the worlds of one bug (default 300)")
    options.add_argument("--jobs", type=int, default=1, help="bugs to plant at a time (default 1)")
    options.add_argument("--tests-first", action="store_true", help="worlds only for bugs that no unit test finds")
    options.add_argument("--worlds-only", action="store_true", help="no unit tests")
    options.add_argument("--all-worlds", action="store_true", help="worlds also for what they are not thought to show")
    options.add_argument("--write", action="store_true", help="write what is found into tests/release/planted/findings.md")
    options.add_argument("rules", nargs="*", help="E1a, L4, ...; default: all")
    return options


def find(bug: PlantedBug, known: Finding, options: argparse.Namespace) -> Finding:
    """Plant one bug and run the tests and simulations."""
    test = worlds = broken = ""
    with tempfile.TemporaryDirectory() as folder:
        plant(bug, Path(folder))
        if not options.worlds_only:
            test = found_by_tests(Path(folder), bug.area, known.test)
        if not (options.tests_first and test) and (options.all_worlds or not bug.unseen):
            found = found_by_simulator(Path(folder), options.seeds, options.seconds, options.limit, bug.area)
            worlds, broken = (str(found.count), found.rule) if found.rule else (f"> {found.count}", "")
            if found.rule == "unhandled exception":
                broken += f": {found.what.partition(':')[0].rpartition('.')[2]}"
    return Finding(test, worlds, broken)


def tell(bug: PlantedBug, finding: Finding) -> None:
    """Return the report of one bug."""
    sys.stdout.write(f"{bug.rule:7} {bug.what}\n        test:   {finding.test or '-'}\n")
    sys.stdout.write(f"        worlds: {finding.worlds or '-'} {finding.broken or bug.unseen}\n")
    sys.stdout.flush()


def is_missed(bug: PlantedBug, finding: Finding, known: Finding, options: argparse.Namespace) -> bool:
    """Return whether the run fails because of this bug. `known` is its row in findings.md."""
    if known.test and not finding.test and not options.worlds_only:
        return True
    return finding.worlds_count is None and (not finding.test or (not bug.unseen and not options.tests_first))


def main() -> int:
    """Run the command line."""
    options = parser().parse_args()
    unknown = sorted(set(options.rules) - {bug.rule for bug in BUGS})
    if unknown:
        sys.stdout.write(f"no such bug: {', '.join(unknown)}\n")
        return 64
    bugs = [bug for bug in BUGS if not options.rules or bug.rule in options.rules]
    missed, known = [], read(PAGE.read_text("utf-8"))
    with ThreadPoolExecutor(options.jobs) as pool:
        running = {pool.submit(find, bug, known.get(bug.rule, Finding()), options): bug for bug in bugs}
        try:
            for done in as_completed(running):
                bug, finding = running[done], done.result()
                tell(bug, finding)
                if is_missed(bug, finding, known.get(bug.rule, Finding()), options):
                    missed.append(bug.rule)
                if options.write:
                    PAGE.write_text(write(PAGE.read_text("utf-8"), {bug.rule: finding}), "utf-8")
        finally:
            pool.shutdown(cancel_futures=True)
    sys.stdout.write(f"{len(bugs) - len(missed)} of {len(bugs)} found; not found: {', '.join(missed) or 'none'}\n")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
