"""`Finding`: the result of one check of `hraft doctor`."""

from collections.abc import Iterable
from dataclasses import KW_ONLY, dataclass
from enum import IntEnum

ADVICE_FOR_CONNECTIONS = "give the node more file descriptors or memory, or add replicas: docs/operate/running.md#many-programs"


class Level(IntEnum):
    """The severity of a finding. The highest level among all findings is the exit code of `hraft doctor`."""

    OK = 0
    #: The checked part works now, but will fail in a likely situation.
    WARNING = 1
    #: Something does not work, or data may be lost soon.
    PROBLEM = 2


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check."""

    level: Level
    #: The name of the check, such as "disk".
    check: str
    #: What was checked: one or more nodes, a directory, a recorded prefix, or "all" for the whole cluster.
    subject: str
    _: KW_ONLY
    #: A description of what the check has observed.
    seen: str
    #: What the operator should do. Empty if there is nothing to do.
    advice: str = ""
    #: Further lines of `seen`.
    more_seen: tuple[str, ...] = ()
    #: Further lines of `advice`.
    more_advice: tuple[str, ...] = ()

    @property
    def is_note(self) -> bool:
        """Whether the finding has advice that the operator must see, although it does not change the exit code."""
        return self.level is Level.OK and bool(self.advice)


def worst(findings: Iterable[Finding]) -> Level:
    return max((finding.level for finding in findings), default=Level.OK)


def fields_of(finding: Finding) -> dict[str, str]:
    seen = "\n".join([finding.seen, *finding.more_seen])
    advice = "\n".join([finding.advice, *finding.more_advice])
    level = finding.level.name.lower()
    return {"level": level, "check": finding.check, "subject": finding.subject, "seen": seen, "advice": advice}
