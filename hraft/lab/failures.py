"""The two ways in which a student's Raft fails: it violates a property, or its code cannot run."""

from collections.abc import Sequence

#: The sections of "In Search of an Understandable Consensus Algorithm" (extended version) to which the lab refers.
SECTIONS = {
    "5.1": "Raft basics",
    "5.2": "Leader election",
    "5.3": "Log replication",
    "5.4": "Safety",
    "5.4.1": "Election restriction",
    "5.4.2": "Committing entries from previous terms",
    "5.5": "Follower and candidate crashes",
    "7": "Log compaction",
}
#: What each property demands. The first five are those of the paper's Figure 3.
PROPERTIES = {
    "Election Safety": "a term has at most one leader",
    "Leader Append-Only": "a leader never changes or removes entries of its own log",
    "Log Matching": "two logs that have an entry with the same index and term are equal up to that entry",
    "Leader Completeness": "the leaders of all later terms have each committed entry",
    "State Machine Safety": "a committed entry is final, and all nodes commit the same entry at each index",
    "Validity": "a command is committed at most as often as clients have sent it",
    "Liveness": "while a majority is connected, one leader stays, and its commands are committed on all these nodes",
}


class Failure(Exception):
    """Ends a run. The message says what has happened."""

    #: Quoted lines of the student's code.
    lines: Sequence[str] = ()


class Violation(Failure):
    """The cluster has violated one of `PROPERTIES`. The student should reread `section` of the paper."""

    def __init__(self, text: str, property_name: str, section: str) -> None:
        super().__init__(f"{text} ({property_name})")
        self.property_name = property_name
        self.section = section


class CodeError(Failure):
    """The student's code has a syntax error, raises, does not stop, or uses a wrong type."""

    def __init__(self, text: str, lines: Sequence[str] = ()) -> None:
        super().__init__(text)
        self.lines = lines


class Misuse(BaseException):
    """The student's code has used the lab incorrectly, for example with a value of a wrong type.

    `send` and `persist` raise this exception into the student's code, so that the report can quote the calling line. The checks
    after a method has returned also raise it. It does not derive from `Exception`, so that `except Exception` in the student's
    code does not hide it.
    """
