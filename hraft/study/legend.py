"""Explanations of the notation in the output of `hraft study`. Each is shown once, when its notation first appears."""

import re
from collections.abc import Iterable, Sequence

#: A regular expression, and the explanation to show when a line of output first matches it.
Note = tuple[str, str]

#: Explanations of the table of nodes. Almost every step shows that table, so their pattern is empty and matches the first step.
TABLE_NOTES: tuple[Note, ...] = (
    ("", "log: the term of each entry, below its index. inbox: messages that wait."),
    ("", "commit: the index up to which the node may apply its log (commitIndex)."),
)
MESSAGE_NOTES: tuple[Note, ...] = (
    (r" last \d+\.\d", "last 3.2 means: the candidate's last entry has index 3 and term 2."),
    (r"^[\w-]+->", "Indented below a message that arrives is what its receiver does."),
    (r"\d\.\d+:", "3.2:x means: an entry with index 3, term 2 and the command x."),
    (r"\d:noop\b", "noop: an entry without a command."),
    (r" after \d+\.\d", "after: the entry before the new entries (prevLogIndex.prevLogTerm)."),
    (r" (last|after) 0\.0", "0.0: the position before the first entry of a log."),
    (r"AppendEntries .* commit \d", "commit in a message: the leader's commit index (leaderCommit)."),
    (r"\d heartbeat ", "heartbeat: an AppendEntries message without entries."),
    (r" match \d", "match: how far the follower's log equals the leader's (matchIndex)."),
)
#: Explanations that are used only with hraft's own Raft, and not with a student's implementation.
CORE_NOTES: tuple[Note, ...] = (
    ("", "Each log begins with entry 1, which lists the members."),
    (r"^> (tick|pass-time)", "A tick is the unit of time. An election timeout is 11 to 20 ticks."),
    (r" refused \d+:", "refused 3 means: the follower lacks the leader's entry at index 3."),
    (r" truncate from \d", "truncate from 3 means: delete entry 3 and all later entries."),
    (r"\bPreVote ", "PreVote: asks whether the node could win, before it changes any term."),
    (r"\d:\[", "[n1 n2 (n3)]: an entry that lists the members; n3 does not vote yet."),
    (r" next \d", "next: the next entry to send to the follower (nextIndex)."),
    (r" probe match ", "probe: the leader still searches for the last entry that both logs have."),
    (r" replicate match ", "replicate: the leader sends new entries without waiting for responses."),
    (r" round \d", "round: the number of a heartbeat, which its response repeats."),
    (r"^> snapshot|InstallSnapshot", "s in a log: a snapshot has replaced this entry."),
)


class Legend:
    """Remembers which notes a reader has already seen."""

    def __init__(self, notes: Sequence[Note]) -> None:
        self._unseen = list(notes)

    def new_notes(self, lines: Iterable[str]) -> list[str]:
        """Return the explanations that these output lines need and that have not been shown yet, and mark them as shown."""
        text = "\n".join(lines)
        needed = [note for note in self._unseen if re.search(note[0], text, re.MULTILINE)]
        self._unseen = [note for note in self._unseen if note not in needed]
        return [explanation for _, explanation in needed]
