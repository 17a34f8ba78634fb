"""Explanations of the notation. Each one is shown once, at the step that first uses that notation."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

#: A regular expression for a line of output, and the explanation that the line needs.
Note = tuple[str, str]

#: Each step shows the table, so these notes come with the first step.
TABLE_NOTES: tuple[Note, ...] = (
    ("", "log: the term of each entry, below its index. inbox: messages that wait."),
    ("", "commit: the last entry that the node knows to be committed."),
)
MESSAGE_NOTES: tuple[Note, ...] = (
    (r" last \d+\.\d", "last 3.2: the candidate's last entry has index 3 and term 2."),
    (r"^[\w-]+->", "Indented below a message that arrives is what its receiver does."),
    (r"\d\.\d+:", "3.2:x is an entry with index 3, term 2 and the command x."),
    (r"\d:noop", "noop: an entry without a command."),
    (r" after \d+\.\d", "after 3.2: the entry before the new ones (prevLogIndex, prevLogTerm)."),
    (r" match \d", "match: how far the follower's log equals the leader's (matchIndex)."),
)
#: The notation that only the real nodes use.
CORE_NOTES: tuple[Note, ...] = (
    ("", "Each log begins with entry 1, which lists the members."),
    (r"^> (tick|pass-time)", "A tick is the unit of time. An election timeout is 10 to 20 ticks."),
    (r" next \d", "next: the next entry to send to the follower (nextIndex)."),
    (r" probe ", "probe: the leader does not yet know where the two logs agree."),
    (r" round \d", "round: the number of a heartbeat, which its response repeats."),
    (r"^> snapshot|InstallSnapshot", "s in a log: a snapshot has replaced this entry."),
    (r"\bSection \d", "Section numbers are those of Ongaro's dissertation."),
)


class Legend:
    """Remembers which notes a reader has already seen."""

    def __init__(self, notes: Sequence[Note]) -> None:
        self._unseen = list(notes)

    def new_notes(self, lines: Iterable[str]) -> list[str]:
        """Return the explanations that these lines are the first to need."""
        text = "\n".join(lines)
        needed = [note for note in self._unseen if re.search(note[0], text, re.MULTILINE)]
        self._unseen = [note for note in self._unseen if note not in needed]
        return [explanation for _, explanation in needed]
