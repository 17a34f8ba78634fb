"""Records a play for its page: a frame for each step, and when each message was sent, delivered or lost.

The time is logical, as in Lamport's diagrams: a message takes at least one unit, and each step begins after the previous one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Literal

import msgspec
from msgspec.structs import replace

from hraft.errors import printable
from hraft.raft.types import (
    AppendEntries,
    AppendEntriesResponse,
    Envelope,
    InstallSnapshot,
    InstallSnapshotResponse,
    Message,
    PreVote,
    PreVoteResponse,
    RequestVote,
    RequestVoteResponse,
)
from hraft.study.cluster import Cluster, Server
from hraft.study.notation import TEXTS, text_of
from hraft.study.rules import RULES
from hraft.study.stage import Stage, WrongStep

#: A frame has the last entries of the logs.
_COLUMNS_COUNT = 11
#: The diagram shows the end of a long step, which is less than this time. Earlier messages of the step are not kept.
_VISIBLE_TIME = 30
#: The time between two events of one node.
_EVENT_TIME = 0.25
#: A frame has the last answers, and the last clients that wait.
_CLIENTS_COUNT = 20
_ANSWER = re.compile(r" *[\w-]+ (tells|leaves) its client")
_SENTENCE_ENDS = (".", "!", "?")


class Cell(msgspec.Struct, frozen=True):
    """An entry of a log. Its term is 0 if a snapshot has replaced it."""

    index: int
    term: int
    word: str
    is_committed: bool


class NodeState(msgspec.Struct, frozen=True):
    """A node after a step, or its disk if the role is "down"."""

    name: str
    role: str
    term: int
    vote: str | None
    log: list[Cell]


class Change(msgspec.Struct, frozen=True):
    """The moment at which a node gets another role or term."""

    node: str
    role: str
    term: int
    time: float
    frame: int


class Arrow(msgspec.Struct):
    """A message. It waits from `sent_frame` on, and meets its fate in `end_frame`."""

    sender: str
    to: str
    label: str
    text: str
    sent_time: float
    sent_frame: int
    fate: Literal["waiting", "delivered", "lost"] = "waiting"
    end_time: float = 0
    end_frame: int = 0
    #: The `Barrier.above` of the partition in which the message was lost.
    barrier: str | None = None


class Barrier(msgspec.Struct, frozen=True):
    """A partition during one step, between the node `above` and the next node of the diagram."""

    above: str
    start: float
    end: float
    frame: int


class Scene(msgspec.Struct):
    """The history of one cluster. The steps `voters` and `undo` begin another scene."""

    messages: list[Arrow] = []
    changes: list[Change] = []
    barriers: list[Barrier] = []
    columns_count: int = 0


class Frame(msgspec.Struct, frozen=True):
    """What the page shows after a step, or for a sentence without a step. `scene` and `sentence` are positions in `Recording`."""

    scene: int
    sentence: int
    step: str
    start: float
    end: float
    told: list[str]
    answers: list[str]
    new_answers_count: int
    waiting: list[str]
    harm: str
    first_index: int
    nodes: list[NodeState]


class Recording(msgspec.Struct):
    """A whole play. `without` is the rule that was removed, and `absence` tells what the nodes do instead."""

    title: str
    without: str | None
    absence: str
    sentences: list[str] = []
    scenes: list[Scene] = []
    frames: list[Frame] = []


def record(title: str, lines: Iterable[tuple[int, str]], without: str | None = None, is_typed: bool = False) -> Recording:
    """Play numbered steps and comments on a new stage, until they do harm. Raises WrongStep.

    Typed steps go on after the harm, and a wrong one is left out.
    """
    recorder = _Recorder(Recording(printable(title), without, RULES[without].absence if without else ""))
    for number, line in lines:
        if line.lower() == "quit" or (recorder.stage.harm and not is_typed):
            break
        try:
            if line.startswith("#"):
                recorder.comment(printable(line.lstrip("#").strip()))
            elif line:
                recorder.step(line)
        except WrongStep as error:
            if not is_typed:
                raise WrongStep(f"line {number}: {error}") from error
    recorder.show_comment()
    return recorder.recording


class _Recorder:
    """Turns steps and comments into frames."""

    def __init__(self, recording: Recording) -> None:
        self.recording = recording
        self.stage = Stage(recording.without)
        self._timeline = _Timeline(self.stage.cluster)
        #: The comment that no frame shows yet.
        self._comment = ""
        recording.sentences.append("")
        recording.scenes.append(self._timeline.scene)
        recording.frames.append(self._frame())

    def comment(self, words: str) -> None:
        """Keep a comment for the next step. The title, and a sentence before another comment, get a frame without a step."""
        if self._comment.endswith(_SENTENCE_ENDS):
            self.show_comment()
        self._comment = f"{self._comment} {words}".strip()
        if self._is_title() and self._comment.endswith(_SENTENCE_ENDS):
            self.show_comment()

    def show_comment(self) -> None:
        if self._is_title():
            self.recording.sentences[0], self._comment = self._comment, ""
        elif self._comment:
            self._add_frame()

    def step(self, line: str) -> None:
        try:
            told = self._timeline.play(self.stage, line, len(self.recording.frames))
        finally:
            if self.stage.cluster is not self._timeline.cluster:
                self._begin_scene()
        self._add_frame(line, told)

    def _is_title(self) -> bool:
        return len(self.recording.frames) == 1 and not self.recording.sentences[0]

    def _begin_scene(self) -> None:
        """Follow the stage to another cluster. After `undo`, that one has a history, which must be observed in a replay."""
        recording, played = self.recording, self.stage.played
        is_default_unused = len(recording.scenes) == 1 and self._timeline.is_unused
        if played and played[-1].startswith("voters "):
            self._timeline = _Timeline(self.stage.cluster)
        else:
            self.stage = Stage(recording.without)
            self._timeline = _Timeline(self.stage.cluster)
            for line in played:
                self._timeline.play(self.stage, line, 0)
                if self.stage.cluster is not self._timeline.cluster:
                    self._timeline = _Timeline(self.stage.cluster)
            self._timeline.forget_invisible_messages(0)
        recording.scenes.append(self._timeline.scene)
        if is_default_unused:
            # A play that begins by choosing its voters never shows the default ones.
            start = self._frame()
            for number, frame in enumerate(recording.frames):
                recording.frames[number] = replace(start, sentence=frame.sentence, step=frame.step, told=frame.told)

    def _add_frame(self, step: str = "", told: Sequence[str] = ()) -> None:
        if self._comment:
            self.recording.sentences.append(self._comment)
            self._comment = ""
        self.recording.frames.append(self._frame(step, told))

    def _frame(self, step: str = "", told: Sequence[str] = ()) -> Frame:
        stage, timeline = self.stage, self._timeline
        servers = stage.cluster.servers.values()
        last_index = max((server.node or server.disk).last_index for server in servers)
        first_index = max(1, last_index - _COLUMNS_COUNT + 1)
        timeline.scene.columns_count = max(timeline.scene.columns_count, last_index - first_index + 1)
        waiting = [f"The client of {name} waits for {word}." for (name, _), word in stage.clients.waiting.items()]
        return Frame(
            scene=len(self.recording.scenes) - 1,
            sentence=len(self.recording.sentences) - 1,
            step=printable(step),
            start=timeline.start,
            end=timeline.end,
            told=[printable(line) for line in told if not (_ANSWER.match(line) or line.startswith("Harm: "))],
            answers=timeline.answers[-_CLIENTS_COUNT:],
            new_answers_count=sum(1 for line in told if _ANSWER.match(line)),
            waiting=[printable(line) for line in waiting[-_CLIENTS_COUNT:]],
            harm=printable(stage.harm or ""),
            first_index=first_index,
            nodes=[_state_of(server, first_index, timeline.commit_indexes.get(server.name, 0)) for server in servers],
        )


class _Timeline:
    """Observes the events of one cluster, by wrapping the methods through which all of them pass."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.scene = cluster, Scene()
        self.start = self.end = 0.0
        self.answers: list[str] = []
        #: A node that is down keeps its last commit index here, so that the page shows what the node had committed.
        self.commit_indexes: dict[str, int] = {}
        self._frame = 0
        self._times: dict[str, float] = {}
        self._roles: dict[str, tuple[str, int]] = {}
        #: By the identity of the envelope, because equal messages can wait together.
        self._waiting: dict[int, tuple[Envelope, Arrow]] = {}
        for name in cluster.servers:
            self._observe(name)
        self.end = 1.0
        deliver, settle, crash = cluster.deliver, cluster.settle, cluster.crash

        def observed_deliver(envelope: Envelope) -> None:
            self._arrive(envelope)
            deliver(envelope)

        def observed_settle(name: str) -> None:
            settle(name)
            self._observe(name)

        def observed_crash(name: str) -> None:
            crash(name)
            self._observe(name)
            self._times[name] = self._time_of(name) + 1

        vars(cluster).update(deliver=observed_deliver, settle=observed_settle, crash=observed_crash)

    @property
    def is_unused(self) -> bool:
        return not self.scene.messages and len(self.scene.changes) == len(self.cluster.servers)

    def play(self, stage: Stage, line: str, frame: int) -> list[str]:
        """Play a step for the frame with this number, and return what has happened."""
        start, messages_count, partitions = self.start, len(self.scene.messages), list(self.cluster.partitions)
        self._frame, self.start = frame, self.end
        try:
            told = stage.play(line)
        except WrongStep:
            self.start = start
            raise
        for name in self.cluster.servers:
            self._observe(name)
        self.end = max(self.start, *self._times.values()) + _EVENT_TIME
        self._note_losses(partitions)
        self.forget_invisible_messages(messages_count)
        for above, below in pairwise(self.cluster.servers):
            if _are_separated(self.cluster.partitions, above, below):
                self.scene.barriers.append(Barrier(above, self.start, self.end, frame))
        self.answers += [printable(each.strip()) for each in told if _ANSWER.match(each)]
        return told

    def forget_invisible_messages(self, kept_count: int) -> None:
        """Forget the messages that have left the diagram, except for the first ones."""
        messages, earliest = self.scene.messages, self.end - _VISIBLE_TIME
        messages[kept_count:] = [arrow for arrow in messages[kept_count:] if arrow.fate == "waiting" or arrow.end_time > earliest]

    def _note_losses(self, partitions: list[frozenset[str]]) -> None:
        """Note the messages that have left the wire without arriving."""
        for key in self._waiting.keys() - set(map(id, self.cluster.wire)):
            _, arrow = self._waiting.pop(key)
            arrow.fate, arrow.end_frame = "lost", self._frame
            arrow.end_time = max(arrow.sent_time + 1, self.start + _EVENT_TIME)
            self.end = max(self.end, arrow.end_time + _EVENT_TIME)
            if _are_separated(partitions, arrow.sender, arrow.to):
                arrow.barrier = _first_barrier(partitions, list(self.cluster.servers), arrow)

    def _time_of(self, name: str) -> float:
        return max(self._times.get(name, 0), self.start + _EVENT_TIME)

    def _arrive(self, envelope: Envelope) -> None:
        if self.cluster.servers[envelope.to].node is None:
            return
        _, arrow = self._waiting.pop(id(envelope))
        arrow.fate, arrow.end_frame = "delivered", self._frame
        arrow.end_time = self._times[envelope.to] = max(arrow.sent_time + 1, self._time_of(envelope.to) + _EVENT_TIME)

    def _observe(self, name: str) -> None:
        """Note the role of a node, and what it has sent since its previous event."""
        server = self.cluster.servers[name]
        role, time = _role_of(server), self._time_of(name)
        if server.node is not None:
            self.commit_indexes[name] = server.node.commit_index
        if role != self._roles.get(name):
            self._roles[name], self._times[name] = role, time
            self.scene.changes.append(Change(name, *role, time, self._frame))
        for envelope in self.cluster.wire:
            if envelope.sender == name and id(envelope) not in self._waiting:
                text = printable(text_of(envelope.message))
                arrow = Arrow(name, envelope.to, _label_of(envelope.message), text, time, self._frame)
                self._waiting[id(envelope)], self._times[name] = (envelope, arrow), time
                self.scene.messages.append(arrow)


def _are_separated(partitions: list[frozenset[str]], one: str, other: str) -> bool:
    return any((one in group) != (other in group) for group in partitions)


def _first_barrier(partitions: list[frozenset[str]], names: list[str], arrow: Arrow) -> str:
    """Return the node above the first partition that an arrow meets."""
    first, last = names.index(arrow.sender), names.index(arrow.to)
    neighbours = pairwise(names[min(first, last) : max(first, last) + 1])
    barriers = [above for above, below in neighbours if _are_separated(partitions, above, below)]
    return barriers[0] if first < last else barriers[-1]


def _role_of(server: Server) -> tuple[str, int]:
    if server.node is None:
        return "down", server.disk.hard_state.term
    return server.node.role.value, server.node.current_term


def _state_of(server: Server, first_index: int, commit_index: int) -> NodeState:
    node = server.node
    log = node.state.log if node else server.disk
    cells = []
    for index in range(first_index, log.last_index + 1):
        entry = log.entry_at(index) if index > log.base.index else None
        if entry is None:
            cells.append(Cell(index, 0, "", is_committed=True))
        else:
            word = TEXTS.get(entry.kind) or printable(entry.command.decode())
            cells.append(Cell(index, entry.term, word, is_committed=index <= commit_index))
    vote = (node.state if node else server.disk).hard_state.voted_for
    return NodeState(server.name, *_role_of(server), vote, cells)


def _label_of(message: Message) -> str:
    """Return the few letters that fit on an arrow."""
    if isinstance(message, AppendEntries):
        if not message.entries:
            return "heartbeat"
        first, last = message.entries[0].index, message.entries[-1].index
        return f"append {first}" if first == last else f"append {first}-{last}"
    if isinstance(message, AppendEntriesResponse):
        return "ok" if message.success else "refused"
    if isinstance(message, PreVoteResponse | RequestVoteResponse):
        return "yes" if message.vote_granted else "no"
    labels = {PreVote: "pre-vote?", RequestVote: "vote?", InstallSnapshot: "snapshot", InstallSnapshotResponse: "ok"}
    return labels.get(type(message), type(message).__name__)
