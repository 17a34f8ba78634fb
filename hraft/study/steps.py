"""The commands ("steps") with which a user drives a cluster: their parser, `help`, `undo`, and the steps for the network.

Each step is a method of a `StepRunner`. The method's parameters and docstring are also the help text of the step.
"""

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from copy import copy
from difflib import get_close_matches
from inspect import signature
from itertools import combinations
from typing import Any, ClassVar

from hraft.study.legend import Note
from hraft.study.views import SteppedCluster, are_separated

#: The steps that `help` lists with a description. It lists all other steps only by name, so that its output fits on one screen.
BASIC_STEPS = (
    *("campaign", "heartbeat", "deliver", "drop", "reorder", "duplicate", "settle", "propose", "crash", "restart"),
    *("partition", "heal", "timeout", "tick", "pass-time", "undo", "log"),
)
STEPS = (
    *BASIC_STEPS,
    *("read", "stall", "save", "snapshot", "empty", "add", "remove", "transfer", "voters", "entries-per-message"),
    *("progress", "help"),
)
#: Steps that only display something. They are not added to `StepRunner.played`, so `undo` skips them.
_VIEWS = ("log", "progress", "help")
_LINK_STEPS = ("deliver", "drop", "reorder", "duplicate")
_NODES_COUNT, _HIGHEST_NUMBER = 9, 1000
_NAME = re.compile(r"[A-Za-z][\w-]{0,11}")
#: Matches the indented lines of a story file (a saved list of steps) that contain the recorded output of a step.
_OUTCOME = re.compile(
    r" {4,}([\w-]+->|\w+: |[\w-]+ "
    r"(is|saves|commits|read|refused|tells|leaves|ignores|forgets|dropped|replaced|.* (commit|next)) )"
)


class WrongStep(Exception):
    """A step is misspelled, or is not possible in the current state."""


def steps_in(text: str) -> Iterator[tuple[int, str]]:
    """Yield the steps and comments in the text of a story file, with their line numbers. Recorded output is skipped."""
    for number, line in enumerate(text.splitlines(), 1):
        if not _OUTCOME.match(line) or line.split()[0] in STEPS:
            yield number, without_prompt(line)


def without_prompt(line: str) -> str:
    """Remove the leading `>` with which steps are printed, so that a user can paste a printed step as input."""
    return line.strip().removeprefix(">").strip()


def number_in(text: str) -> int:
    """Parse a numeric argument of a step. Raises WrongStep unless it is an integer from 1 to `_HIGHEST_NUMBER`."""
    if not (text.isdecimal() and len(text) < 9 and 1 <= int(text) <= _HIGHEST_NUMBER):
        raise WrongStep(f"{text[:20]!r} is not a number from 1 to {_HIGHEST_NUMBER}")
    return int(text)


def check_names(names: list[str]) -> None:
    """Raise WrongStep unless a cluster can have nodes with these names."""
    if not (0 < len(set(names)) == len(names) <= _NODES_COUNT and all(map(_NAME.fullmatch, names))):
        raise WrongStep(f"there can be 1 to {_NODES_COUNT} nodes, with different short names such as n1")


def parse_voters(words: Sequence[str]) -> dict[str, list[int]]:
    """Parse the arguments of the step `voters`, such as `n1:1,2 n2`. Raises WrongStep.

    Return a dict that maps each voter's name to the terms of its log entries. The list is empty for a voter without a given log.
    """
    try:
        check_names([word.partition(":")[0] for word in words])
        written = dict(word.partition(":")[::2] for word in words)
        logs = {name: [number_in(term) for term in log.split(",") if log] for name, log in written.items()}
    except WrongStep as error:
        raise WrongStep(f"{error}; write it as `voters n1 n2 n3`, or with logs as `voters n1:1,2 n2:1 n3:1`") from None
    _check_logs([terms for terms in logs.values() if terms])
    return logs


def _check_logs(logs: list[list[int]]) -> None:
    """Raise WrongStep if the terms in these logs break a basic rule of Raft. Each log is the list of its entries' terms."""
    if any(terms[0] != 1 or terms != sorted(terms) for terms in logs):
        raise WrongStep("the terms of a log must begin with 1, and never decrease")
    for one, other in combinations(logs, 2):
        are_equal = [ours == theirs for ours, theirs in zip(one, other, strict=False)]
        if are_equal != sorted(are_equal, reverse=True):
            raise WrongStep("logs with the same term at an index must be equal up to there")


def _verb(word: str) -> str:
    verb = word.lower().replace("_", "-")
    if verb not in STEPS:
        advice = "".join(f"did you mean {each}? " for each in get_close_matches(verb[:40], STEPS, 1))
        raise WrongStep(f"there is no step {verb[:40]!r}; {advice}`help` lists the steps")
    return verb


class StepRunner[ClusterType: SteppedCluster](ABC):
    """Runs steps on a cluster, and describes what happens.

    A subclass adds the steps that depend on the Raft implementation of the nodes, which is either hraft's or a student's.
    """

    #: The explanations of the notation that this runner uses.
    NOTES: ClassVar[tuple[Note, ...]]

    cluster: ClusterType

    def __init__(self) -> None:
        #: The output lines of the current step.
        self.told: list[str] = []
        #: The steps that have led to the current state. `undo` removes the last steps, and replays the remaining ones.
        self.played: list[str] = []
        #: Whether the caller shows the state of all nodes after each step. If so, most steps leave that state out of their own
        #: output.
        self.has_table = False
        #: A callback that receives each output line of a step, at the latest when the step ends. It does not receive the lines
        #: from `conclusion`.
        self.on_line: Callable[[str], object] = lambda line: None
        #: A callback for each event that causes a warning. It receives the name of the event's node.
        self.on_warning: Callable[[str], object] = lambda name: None
        #: Whether the latest event was the delivery of a message that does not matter for a counterexample.
        self.is_delivery_minor = False
        self._flushed_count = 0

    @property
    def harm(self) -> str | None:
        """A description of the failure that ended the run, or None if there has been no failure."""
        return self.cluster.harm

    def conclusion(self) -> list[str]:
        """Return the lines that report the failure, if there is one."""
        return [f"Harm: {self.harm}"] if self.harm else []

    @abstractmethod
    def waiting_clients(self) -> list[tuple[str, str]]:
        """Return the node and the command of each write that has no response yet."""

    def play(self, line: str) -> list[str]:
        """Parse and run one step, and return its output lines. Raises WrongStep.

        If the step causes a failure, such as a safety violation, the output ends with the lines from `conclusion`.
        """
        step = re.split(r"(?:^|\s)#", without_prompt(line))[0].strip()
        if step.lower().startswith(_LINK_STEPS):
            step = re.sub(r"\s*(->|→)\s*", "->", step)
        if step.lower().startswith((*_LINK_STEPS, "partition", "settle")):
            step = step.replace(",", " ")
        if not (words := step.split()):
            return []
        verb = _verb(words.pop(0))
        method = self._method(verb)
        try:
            arguments = signature(method).bind(*words).arguments
        except TypeError:
            raise WrongStep(f"write it as: {self._usage(verb)}") from None
        if self.harm and verb not in ("undo", "voters", *_VIEWS):
            raise WrongStep("the run has ended with a failure; `undo` takes a step back, and `voters n1 n2 n3` starts over")
        self._check_nodes(arguments, may_be_down=verb == "restart")
        self.told, self._flushed_count = [], 0
        self._run(verb, words)
        self._flush()
        if verb not in ("undo", *_VIEWS):
            self.played.append(" ".join([verb, *words]))
            self.told += self.conclusion()
        return self.told

    def _method(self, verb: str) -> Callable[..., None]:
        method: Callable[..., None] = getattr(self, verb.replace("-", "_"))
        return method

    def _has_step(self, verb: str) -> bool:
        return hasattr(self, verb.replace("-", "_"))

    @abstractmethod
    def _run(self, verb: str, words: list[str]) -> None:
        """Call the method that implements the step `verb` with the arguments `words`, and handle any errors of the nodes."""

    @abstractmethod
    def _replay(self, steps: list[str]) -> None:
        """Reset the cluster to the state that results from running `steps` from the beginning. Produce no output for them."""

    @abstractmethod
    def _deliver_and_describe(self, envelope: Any) -> None:
        """Deliver a message that was already removed from `cluster.wire`, and describe what its receiver does."""

    @abstractmethod
    def _describe_node(self, name: str) -> None:
        """Describe the state of a node in one line."""

    def _flush(self) -> None:
        for line in self.told[self._flushed_count :]:
            self.on_line(line)
        self._flushed_count = len(self.told)

    def _usage(self, verb: str) -> str:
        words = [verb]
        for each in signature(self._method(verb)).parameters.values():
            if each.kind is each.VAR_POSITIONAL:
                words.append(f"[{each.name.upper()}...]")
            elif each.default is each.empty:
                words.append(each.name.upper())
            else:
                words.append(f"[{each.name.upper()}]")
        return " ".join(words)

    def _check_nodes(self, arguments: dict[str, Any], may_be_down: bool) -> None:
        names = [*arguments.get("nodes", ()), *arguments.get("cut_off", ())]
        for target in arguments.get("to", ()):
            names += target.split("->", 1)
        if "link" in arguments:
            if "->" not in arguments["link"]:
                raise WrongStep("name a link by its sender and its receiver, such as n1->n2")
            names += arguments["link"].split("->", 1)
        if "node" in arguments:
            names.append(arguments["node"])
        for name in names:
            if name not in self.cluster.servers:
                raise WrongStep(f"there is no node {name[:20]!r}, only {', '.join(self.cluster.servers)}")
        if "node" in arguments and self.cluster.view(names[-1]).role == "down" and not may_be_down:
            raise WrongStep(f"{names[-1]} is down; `restart {names[-1]}` starts it")

    # --- the steps -------------------------------------------------------------------------------

    def deliver(self, *to: str) -> None:
        """Deliver what waits: all, for n2, or on n1->n2."""
        for selected in self._selections(to):
            for envelope in selected:
                if not self.harm:
                    self._take(envelope)
                    self._deliver_and_describe(envelope)

    def drop(self, *to: str) -> None:
        """Lose what waits: all, for n2, or on n1->n2."""
        for selected in self._selections(to):
            for envelope in selected:
                self._take(envelope)

    def reorder(self, link: str) -> None:
        """Deliver only the newest message on n1->n2."""
        for envelope in self._waiting_on(link)[-1:]:
            self._take(envelope)
            self._deliver_and_describe(envelope)

    def duplicate(self, link: str) -> None:
        """Deliver what waits on n1->n2; copies keep waiting."""
        for envelope in self._waiting_on(link):
            if not self.harm:
                self._take(envelope)
                self.cluster.wire.append(copy(envelope))
                self._deliver_and_describe(envelope)

    def partition(self, *nodes: str) -> None:
        """Separate these nodes from the rest until `heal`."""
        group = frozenset(nodes)
        if not 0 < len(group) < len(self.cluster.servers):
            raise WrongStep("name the nodes of one side, such as `partition n1`")
        if group not in self.cluster.partitions:
            self.cluster.partitions.append(group)

    def heal(self) -> None:
        """End all partitions. What they held up is lost."""
        if not self.cluster.partitions:
            self.told.append("there is no partition")
        self.cluster.wire = [envelope for envelope in self.cluster.wire if not self._is_separated(envelope)]
        self.cluster.partitions.clear()

    def undo(self, count: str = "1") -> None:
        """Take steps back."""
        kept_count = len(self.played) - number_in(count)
        if kept_count < 0:
            raise WrongStep(f"cannot undo {count} of {len(self.played)} steps" if self.played else "there is nothing to undo")
        taken_back = self.played[kept_count:]
        self._replay(self.played[:kept_count])
        self.told.append(f"undone: {'; '.join(taken_back)}")

    def log(self) -> None:
        """Show the nodes, and all that waits."""
        for name in self.cluster.servers:
            self._describe_node(name)
        self.told += [f"waiting: {self._text_of(envelope)}" for envelope in self.cluster.wire]
        self._tell_waiting_clients()

    def help(self, step: str = "") -> None:
        """List the steps, or explain one."""
        if step:
            verb = _verb(step)
            self.told += [self._usage(verb), f"{self._method(verb).__doc__}"]
            return
        self.told += [f"{self._usage(verb):28} {self._method(verb).__doc__}" for verb in BASIC_STEPS]
        others = [verb for verb in STEPS if verb not in BASIC_STEPS and self._has_step(verb)]
        self.told.append(f"`help STEP` explains the others: {', '.join(others)}")

    # --- the wire --------------------------------------------------------------------------------

    def _selections(self, targets: tuple[str, ...]) -> Iterator[list[Any]]:
        """Yield the lists of waiting messages that `targets` selects. Without targets, yield one list of all messages.

        A target is a receiving node, such as `n2`, or a link, such as `n1->n2`. The messages for all named nodes come first,
        followed by one list for each link. Each list is computed only after the caller has handled the previous list, so `deliver
        n1->n2 n2->n1` delivers both a request and its response.
        """
        nodes = [target for target in targets if "->" not in target]
        if nodes or not targets:
            yield [envelope for envelope in self.cluster.wire if not targets or envelope.to in nodes]
        for link in targets:
            if link not in nodes:
                yield self._waiting_on(link)

    def _waiting_on(self, link: str) -> list[Any]:
        sender, _, to = link.partition("->")
        selected = [envelope for envelope in self.cluster.wire if envelope.to == to and envelope.sender == sender]
        if not selected and not self.harm:
            self.told.append(f"empty: no message waits on {link}")
        return selected

    def _take(self, envelope: Any) -> None:
        """Remove a message from `cluster.wire`. Compare by identity, because several equal messages can be waiting at once."""
        wire = self.cluster.wire
        for position, other in enumerate(wire):
            if other is envelope:
                del wire[position]
                return

    def _is_separated(self, envelope: Any) -> bool:
        partitions = self.cluster.partitions
        return bool(partitions) and are_separated(partitions, envelope.sender, envelope.to)

    def _text_of(self, envelope: Any) -> str:
        return f"{envelope.sender}->{envelope.to} {self.cluster.text_of(envelope.message)}"

    def _tell_waiting_clients(self) -> None:
        self.told += [f"waiting: the client of {name} for {word}" for name, word in self.waiting_clients()]
