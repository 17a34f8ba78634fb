"""The rules of Raft that `hraft study --without` can remove.

Each rule is implemented by one function of the Raft core. To remove the rule, that function is monkey-patched while a step runs.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import msgspec

from hraft.raft import election, follower, leader
from hraft.raft.node import RaftNode
from hraft.raft.state import RaftState
from hraft.raft.types import HardState, Message


class Rule(msgspec.Struct, frozen=True):
    """A removable rule. To remove it, the function `name` of the module or class `owner` is replaced with `replacement`."""

    owner: object
    name: str
    replacement: Callable[..., object]
    #: A description, shown to the user, of how nodes behave without the rule.
    absence: str


def _restore_only_the_term(state: RaftState, saved: HardState) -> None:
    state.hard_state = HardState(saved.term)


def _accept_any_term(node: RaftNode, sender: str, message: Message) -> bool:
    """Handle each message as if it had the receiver's term.

    A node that is not the leader still adopts a later term. If it did not, it would keep its first vote forever, and no second
    election could succeed.
    """
    if message.term > node.state.term and node.state.leadership is None:
        node.state.become_follower(message.term, None)
    return True


RULES = {
    "terms": Rule(
        RaftNode,
        "_accept_other_term",
        _accept_any_term,
        "nodes accept old terms, and leaders ignore new terms",
    ),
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
        lambda state, prev: prev.index <= state.log.last_index,  # Check only the index, so that the log cannot get a gap.
        "a follower appends without comparing the previous entry",
    ),
    "own-term": Rule(
        leader,
        "_is_of_own_term",
        lambda state, index: True,
        "a leader commits entries of earlier terms by counting replicas",
    ),
}


@contextmanager
def removed(name: str | None) -> Iterator[None]:
    """Disable the rule `name` for all nodes in this process during the `with` block. If `name` is None, disable nothing."""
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
