"""Checks the five safety properties of the Raft paper's Figure 3, and that no command is committed more often than it was sent.

The checks compare each change of a node with all leaders, entries and commits that the run has had so far.
"""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from hraft.lab.failures import Violation
from hraft.lab.messages import Entry
from hraft.lab.narration import text_of_entry
from hraft.lab.state import PLACEHOLDER, State


class Commit(NamedTuple):
    """A committed entry, with the node that was the first to commit it, and the term of that node at the time."""

    entry: Entry
    node: str
    term: int


class SafetyChecker:
    """Remembers the leaders, entries and commits of one run. Its checks raise Violation."""

    def __init__(self, commands: Counter[str]) -> None:
        """`commands` counts how often clients have sent each command. The cluster keeps it up to date."""
        self._commands = commands
        self._leaders: dict[int, str] = {}
        #: For each index and term: the first node with such an entry, the entry, and the term of the entry before it.
        self._entries: dict[tuple[int, int], tuple[str, Entry, int]] = {}
        #: The committed entries by index.
        self.commits = [Commit(PLACEHOLDER, "", 0)]

    def check(self, name: str, before: State, after: State, nodes: Iterable[tuple[str, State]]) -> None:
        """Check one change of a node. `nodes` has the new state of all nodes."""
        is_still_leader = before.role == after.role == "leader" and before.term == after.term
        if after.role == "leader" and not is_still_leader:
            self._check_election(name, after)
            self._check_completeness(name, after)
        if after.log is not before.log:
            if is_still_leader:
                self._check_append_only(name, before, after)
            self._check_log_matching(name, after)
        if after.log is not before.log or after.commit_index != before.commit_index:
            commits_count = len(self.commits)
            self._check_commits(name, before, after)
            if len(self.commits) > commits_count:
                # Check the current leaders against the new commits, because a leader of a later term may already be elected.
                for other, state in nodes:
                    if state.role == "leader":
                        self._check_completeness(other, state)

    def _check_election(self, name: str, state: State) -> None:
        first = self._leaders.setdefault(state.term, name)
        if first != name:
            raise Violation(f"{first} and {name} were both leaders of term {state.term}", "Election Safety", "5.2")

    def _check_completeness(self, name: str, state: State) -> None:
        for index, commit in enumerate(self.commits):
            if commit.term < state.term and not state.has(index, commit.entry):
                text = f"{self._text_of_commit(index)}, but {name}, the leader of term {state.term}, lacks that entry"
                raise Violation(text, "Leader Completeness", "5.4")

    def _check_append_only(self, name: str, before: State, after: State) -> None:
        if after.log[: len(before.log)] == before.log:
            return
        index, entry = next((index, entry) for index, entry in enumerate(before.log) if not after.has(index, entry))
        text = f"{name} has removed its entry {text_of_entry(index, entry)} while it leads term {after.term}"
        raise Violation(text, "Leader Append-Only", "5.3")

    def _check_log_matching(self, name: str, state: State) -> None:
        """Check that an index and a term identify the same command, and the same term of the previous entry, in all logs.

        The Log Matching property follows from this by induction.
        """
        log = state.log
        for index in range(1, len(log)):
            entry, previous_term = log[index], log[index - 1].term
            first, known, known_previous_term = self._entries.setdefault((index, entry.term), (name, entry, previous_term))
            if known.command != entry.command:
                text = (
                    f"{name} has the entry {text_of_entry(index, entry)}, but in the log of {first}, "
                    f"the same index and term stood for {text_of_entry(index, known)}"
                )
                raise Violation(text, "Log Matching", "5.3")
            if known_previous_term != previous_term:
                text = (
                    f"{name} has {text_of_entry(index, entry)} after an entry of term {previous_term}, "
                    f"but {first} had it after an entry of term {known_previous_term}"
                )
                raise Violation(text, "Log Matching", "5.3")

    def _check_commits(self, name: str, before: State, after: State) -> None:
        """Record the node's new commits, and check that its committed entries equal those that were committed first.

        The commit index itself may decrease, as it can if the paper's Figure 2 is taken literally. But the entries up to the
        previous commit index must stay unchanged.
        """
        for index in range(1, max(before.commit_index, after.commit_index) + 1):
            if index > after.last_index:
                if index <= before.commit_index:
                    text = f"{self._text_of_commit(index)}, but {name} has removed that entry after it had applied it"
                else:
                    text = f"{name} commits index {after.commit_index}, but its log ends at index {after.last_index}"
                raise Violation(text, "State Machine Safety", "5.3")
            entry = after.log[index]
            if index == len(self.commits):
                self.commits.append(Commit(entry, name, after.term))
                self._check_validity(name, entry)
            elif entry is not self.commits[index].entry and entry != self.commits[index].entry:
                verb = "has replaced that entry with" if index <= before.commit_index else "commits"
                text = f"{self._text_of_commit(index)}, but {name} {verb} {text_of_entry(index, entry)}"
                raise Violation(text, "State Machine Safety", "5.4")

    def _check_validity(self, name: str, entry: Entry) -> None:
        if entry.command is None:
            return
        count = sum(commit.entry.command == entry.command for commit in self.commits)
        if count > self._commands[entry.command]:
            raise Violation(f"{name} commits the command {entry.command} again, so it is applied twice", "Validity", "5.3")

    def _text_of_commit(self, index: int) -> str:
        commit = self.commits[index]
        return f"{commit.node} committed {text_of_entry(index, commit.entry)} in term {commit.term}"
