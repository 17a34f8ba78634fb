"""`python -m tests.release.chaos.hostile [--attack NAME] [--seconds N]`: measure how hostile clients and peers affect others.

Three real nodes, writers and attackers run on this machine. For each attack, the throughput and the 99th percentile of the
writers are printed, before and during the attack. Exit status 1: an error, independent of the throughput.

All writes must succeed with the same leader, and no node may need more than 64 MiB of additional memory.
"""

import argparse
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.release.chaos.hostile_attacks import ATTACKS
from tests.release.chaos.hostile_cluster import MEBIBYTE, AttackedCluster, Outcome
from tests.support.processes import ProcessCluster

#: Tests of memory limits (G23) and overload (G25) instead of attacks.
TRIALS = ("stopped-follower", "no-quorum", "overload", "volume")
_VOLUME_BYTES = 1024 * MEBIBYTE
_GOAL_RATE, _GOAL_P99 = 0.8, 2.0


def _arguments(words: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.release.chaos.hostile", description=__doc__)
    known = [*ATTACKS, *TRIALS]
    usual = [name for name in known if name != "volume"]
    parser.add_argument("--attack", action="append", help=f"one of {', '.join(known)}; may be repeated [default: all but volume]")
    parser.add_argument("--seconds", type=float, default=20.0, help="how long each goes on [default: %(default)g]")
    parser.add_argument("--together", action="store_true", help="the attacks that were named, all at once")
    found = parser.parse_args(words)
    found.attack = found.attack or usual
    unknown = [name for name in found.attack if name not in known]
    if unknown:
        parser.error(f"no such attack: {', '.join(unknown)}; there are {', '.join(known)}")
    return found


def _row(outcome: Outcome) -> str:
    before, under = outcome.baseline, outcome.under
    reaches = outcome.rate_ratio >= _GOAL_RATE and outcome.p99_ratio <= _GOAL_P99
    return (
        f"{outcome.name[:28]:28} {before.per_second:7.0f} {under.per_second:7.0f} {outcome.rate_ratio:5.0%} {before.p99_ms:8.1f} "
        f"{under.p99_ms:8.1f} {outcome.p99_ratio:5.1f} {outcome.growth_bytes / MEBIBYTE:6.0f} {under.longest_gap_seconds:6.2f} "
        f"{outcome.longest_seconds:6.1f}  {'yes' if reaches else 'no':4} "
        + ", ".join(f"{count} {how}" for how, count in sorted({**under.outcomes, **outcome.counts}.items()))
    )


def _outcomes(attacked: AttackedCluster, names: list[str], seconds: float, together: bool) -> Iterator[Outcome]:
    if together:
        yield attacked.measure([name for name in names if name in ATTACKS], seconds)
        return
    for name in names:
        if name in ATTACKS:
            missing = ATTACKS[name].missing()
            if missing:
                print(f"{name}: skipped, {missing}")
            else:
                yield attacked.measure([name], seconds)
        elif name == "overload":
            outcome, after = attacked.overloaded(seconds)
            yield outcome
            ratio = after.per_second / outcome.baseline.per_second
            print(f"  in the 5 s after it {after.per_second:.0f} a second, {ratio:.0%} of before")
        elif name == "volume":
            yield attacked.volume(_VOLUME_BYTES)
        else:
            yield attacked.stopped(1 if name == "stopped-follower" else 2, seconds)


def main(words: list[str] | None = None) -> int:
    """Run all attacks on one cluster. Keep the logs if there was an error."""
    arguments = _arguments(words)
    folder = Path(tempfile.mkdtemp(prefix="hraft-hostile-"))
    cluster = ProcessCluster(folder)
    attacked: AttackedCluster | None = None
    is_kept = True
    wrong = 0
    try:
        attacked = AttackedCluster(cluster)
        print(
            f"{'attack':28} {'before':>7} {'under':>7} {'':5} {'p99 ms':>8} {'under':>8} {'x':>5} {'MiB +':>6} {'gap s':>6} "
            f"{'held s':>6}  goal answers to writers, and what became of the attackers",
            flush=True,
        )
        for outcome in _outcomes(attacked, arguments.attack, arguments.seconds, arguments.together):
            print(_row(outcome), flush=True)
            for violation in outcome.violations:
                wrong += 1
                print(f"  WRONG: {violation}", flush=True)
        is_kept = wrong > 0
    except KeyboardInterrupt:
        is_kept = False
        print("interrupted")
    finally:
        cluster.close()
        if attacked is not None:
            attacked.close()
        if is_kept:
            print(f"logs and data directories are in {folder}")
        else:
            shutil.rmtree(folder, ignore_errors=True)
    return int(is_kept)


if __name__ == "__main__":
    sys.exit(main())
