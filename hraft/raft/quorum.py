"""Majority calculations, such as for elections and for the commit index.

For example, five voters have the match indexes 9, 7, 5, 5 and 3. The highest index that a majority (three voters) has reached is
5.
"""

from collections.abc import Collection, Mapping
from enum import Enum


class VoteResult(Enum):
    """The result of an election, given the votes received so far."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority_count(voters_count: int) -> int:
    """Return the size of a majority: 2 of 3, 3 of 4."""
    return voters_count // 2 + 1


def committed_index(match_indexes: Collection[int]) -> int:
    """Return the highest index that a majority has reached, or 0 if there are no voters."""
    if not match_indexes:
        return 0
    ranked = sorted(match_indexes, reverse=True)
    return ranked[len(ranked) // 2]


def is_majority(agreeing: Collection[str], voters: Collection[str]) -> bool:
    """Return whether `agreeing` contains a majority of the voters. Non-voters in `agreeing`, such as learners, do not count."""
    return sum(voter in agreeing for voter in voters) >= majority_count(len(voters))


def vote_result(voters: Collection[str], votes: Mapping[str, bool]) -> VoteResult:
    """Return whether the election is won, lost or undecided. `votes` maps node ids to their votes; only voters count."""
    granted = sum(votes.get(voter) is True for voter in voters)
    refused = sum(votes.get(voter) is False for voter in voters)
    needed = majority_count(len(voters))
    if granted >= needed:
        return VoteResult.WON
    if len(voters) - refused < needed:
        return VoteResult.LOST
    return VoteResult.PENDING
