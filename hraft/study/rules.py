"""The rules of Raft that a play can do without. Each is one function of the core, which is replaced while a step is played."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import msgspec

from hraft.raft import election, follower, leader
from hraft.raft.state import RaftState
from hraft.raft.types import HardState


class Rule(msgspec.Struct, frozen=True):
    """The function `name` of the module or class `owner`, and what takes its place."""

    owner: object
    name: str
    replacement: Callable[..., object]
    #: What nodes do without the rule.
    absence: str


def _restore_only_the_term(state: RaftState, saved: HardState) -> None:
    state.hard_state = HardState(saved.term)


RULES = {
    "one-vote": Rule(
        election,
        "_is_vote_free",
        lambda state, candidate: True,
        "a node votes for each candidate of a term",
    ),
    "saved-vote": Rule(
        RaftState,
        "_restore_term_and_vote",
        _restore_only_the_term,
        "a node forgets its vote in a crash",
    ),
    "up-to-date": Rule(
        election,
        "_is_up_to_date",
        lambda state, candidate_last: state.log.last_index > 0,
        "a node votes for a candidate with an older log",
    ),
    "previous-entry": Rule(
        follower,
        "_has_previous_entry",
        lambda state, prev: prev.index <= state.log.last_index,  # A log still cannot have a gap.
        "a follower appends without comparing the previous entry",
    ),
    "own-term": Rule(
        leader,
        "_is_of_own_term",
        lambda state, index: True,
        "a leader commits entries of earlier terms by counting copies",
    ),
}


@contextmanager
def removed(name: str | None) -> Iterator[None]:
    """Take a rule from all nodes of this process until the block ends. None leaves all rules in place."""
    if name is None:
        yield
        return
    rule = RULES[name]
    original = getattr(rule.owner, rule.name)
    setattr(rule.owner, rule.name, rule.replacement)
    try:
        yield
    finally:
        setattr(rule.owner, rule.name, original)
