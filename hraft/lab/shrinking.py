"""Reduces the steps of a failed run to a few steps that still fail.

Any failure counts, not only the original one, because each failure shows a bug in the student's code.
"""

from collections.abc import Iterator

from hraft.lab.runner import LabRunner, Step
from hraft.lab.student_file import StudentFile
from hraft.study.steps import WrongStep

#: The budget for shrinking. Each call of the student's code and each step of an attempt count as one. Shrinking ends when the
#: budget is used up, which takes a few seconds, even if more steps could be removed.
_EVENTS_COUNT = 150_000
#: The most links, such as `n1->n2`, that are merged into one `deliver` or `drop` step. A longer step would be hard to read.
_LINKS_COUNT = 8


class Shrinker:
    """Shrinks failed runs of one file, within one budget for all of them.

    With `deviation_kind`, a run counts as failed if and only if it has a deviation of that kind.
    """

    def __init__(self, file: StudentFile, deviation_kind: str | None = None) -> None:
        self._file = file
        self._deviation_kind = deviation_kind
        self._events_count = 0

    @property
    def is_exhausted(self) -> bool:
        return self._events_count > _EVENTS_COUNT

    def shrink(self, steps: list[Step]) -> list[Step]:
        """Return fewer or simpler steps that fail."""
        steps = self._remove_steps(steps)
        while simpler := next(filter(None, map(self._failing_part, _simplifications(steps))), None):
            steps = self._remove_steps(simpler)
        return _merge_links(steps)

    def _remove_steps(self, steps: list[Step]) -> list[Step]:
        """Remove ever smaller slices of the steps, as in delta debugging."""
        width = max(1, len(steps) // 2)
        while width:
            count = len(steps)
            start = count - width
            while start >= 0:
                steps = self._failing_part(steps[:start] + steps[start + width :]) or steps
                start = min(start - (width if width > 3 else 1), len(steps) - width)
            if len(steps) == count or width > 3:
                width = width // 2 if width > 4 else width - 1
        return steps

    def _failing_part(self, steps: list[Step]) -> list[Step] | None:
        """Replay the steps, and return those up to the failure, without the steps that have become impossible.

        Return None if nothing fails, or if the budget for shrinking is used up.
        """
        if self.is_exhausted:
            return None
        runner = LabRunner(self._file, is_narrated=False)
        if self._deviation_kind is not None:
            runner.diagnose()
        possible = []
        for step in steps:
            if not _fits(step, runner):
                continue
            try:
                runner.apply(step)
            except WrongStep:
                continue
            possible.append(step)
            if runner.failure or self._has_failed(runner):
                break
        self._events_count += runner.cluster.events_count + len(steps)
        return possible if self._has_failed(runner) else None

    def _has_failed(self, runner: LabRunner) -> bool:
        if self._deviation_kind is None:
            return runner.failure is not None
        return self._deviation_kind in runner.deviations


def _fits(step: Step, runner: LabRunner) -> bool:
    """Return whether all nodes that a step names exist. If shrinking has removed the step `voters`, only n1 to n3 exist."""
    names = [name for word in step[1:] for name in word.split("->") if name.startswith("n") and name[1:].isdigit()]
    return step[0] == "voters" or all(name in runner.cluster.servers for name in names)


def _simplifications(steps: list[Step]) -> Iterator[list[Step]]:
    """Yield variants of `steps` in which one step is simplified, or two steps are removed.

    No sequence of these changes leads back to an earlier variant, so shrinking ends.
    """
    for position, step in enumerate(steps):
        before, after = steps[:position], steps[position + 1 :]
        verb = step[0]
        if verb in ("reorder", "duplicate"):
            yield [*before, ("deliver", step[1]), *after]
        elif verb == "settle" and len(step) > 1:
            yield [*before, ("settle",), *after]
        elif verb == "pass-time":
            if len(step) > 2:
                yield [*before, step[:2], *after]
            for ticks in (30, 60, 120):
                if ticks < int(step[1]):
                    yield [*before, (verb, str(ticks), *step[2:]), *after]
            if after and after[0][0] == "propose":
                # Replace the wait for an election with a campaign of the node that gets the next command. Then the earlier steps
                # do not decide which node wins.
                yield [*before, ("campaign", after[0][1]), ("settle",), *after]
    # Remove campaigns and proposals in pairs. Two steps that are not adjacent can depend on each other, such as two campaigns
    # that keep the terms of two candidates equal.
    campaigns = [position for position, step in enumerate(steps) if step[0] in ("campaign", "propose")]
    for first in campaigns:
        for second in campaigns:
            if first < second:
                yield [step for position, step in enumerate(steps) if position not in (first, second)]


def _merge_links(steps: list[Step]) -> list[Step]:
    """Write consecutive deliveries, or consecutive losses, as one step. That does not change the events."""
    merged: list[Step] = []
    for step in steps:
        last = merged[-1] if merged else ()
        if step[0] in ("deliver", "drop") and len(step) > 1 and last[:1] == step[:1] and 1 < len(last) <= _LINKS_COUNT:
            merged[-1] = (*last, *step[1:])
        else:
            merged.append(step)
    return merged
