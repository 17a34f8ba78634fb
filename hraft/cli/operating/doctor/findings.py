"""`Finding`: the result of one check."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import KW_ONLY, dataclass
from enum import IntEnum

ADVICE_FOR_CONNECTIONS = "give the node more open files or memory, or add replicas: docs/operating.md#many-programs"


class Level(IntEnum):
    """The severity of a finding. The highest one is the exit code of the command."""

    OK = 0
    #: It works, but will fail in a situation that is likely.
    WARNING = 1
    #: Something does not work, or data may be lost soon.
    PROBLEM = 2


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check. `subject` is the node or the place; `advice` is empty if there is nothing to do.

    `more_seen` and `more_advice` are further lines of `seen` and `advice`.
    """

    level: Level
    check: str
    subject: str
    _: KW_ONLY
    seen: str
    advice: str = ""
    more_seen: tuple[str, ...] = ()
    more_advice: tuple[str, ...] = ()


def worst(findings: Iterable[Finding]) -> Level:
    return max((finding.level for finding in findings), default=Level.OK)


def fields_of(finding: Finding) -> dict[str, str]:
    seen = "\n".join([finding.seen, *finding.more_seen])
    advice = "\n".join([finding.advice, *finding.more_advice])
    level = finding.level.name.lower()
    return {"level": level, "check": finding.check, "subject": finding.subject, "seen": seen, "advice": advice}
