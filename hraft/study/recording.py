"""Records a play for its page: a frame for each step, and when each message was sent, delivered or lost.

The time is logical, as in Lamport's diagrams: a message takes at least one unit, and each step begins after the previous one.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from typing import Any, Literal

import msgspec
from msgspec.structs import replace

from hraft.errors import printable
from hraft.study.legend import TABLE_NOTES, Legend
from hraft.study.rules import RULES
from hraft.study.stage import Stage
from hraft.study.steps import StepRunner, WrongStep
from hraft.study.views import NodeView, SteppedCluster, are_separated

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
    #: Explanations of the notation that this frame is the first to use.
    notes: list[str]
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
    #: The name of the student's file, or "" if the nodes run hraft's own Raft.
    student_file: str = ""
    sentences: list[str] = []
    scenes: list[Scene] = []
    frames: list[Frame] = []


def record(title: str, lines: Iterable[tuple[int, str]], without: str | None = None, is_typed: bool = False) -> Recording:
    """Record steps on the real Raft core, optionally without one of its rules. See `record_into`."""
    recording = Recording(printable(title), without, RULES[without].absence if without else "")
    record_into(recording, lines, lambda: Stage(without), is_typed)
    return recording


def record_into(
    recording: Recording, lines: Iterable[tuple[int, str]], new_runner: Callable[[], StepRunner[Any]], is_typed: bool = False
) -> StepRunner[Any]:
    """Record numbered steps and comments until a step does harm, and return the runner in its final state. Raises WrongStep.

    Typed steps go on after the harm, and a wrong one is left out.
    """
    recorder = _Recorder(recording, new_runner)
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
    return recorder.stage


class _Recorder:
    """Turns steps and comments into frames."""

    def __init__(self, recording: Recording, new_runner: Callable[[], StepRunner[Any]]) -> None:
        self.recording, self._new_runner = recording, new_runner
        self._start_runner()
        # The page draws the nodes instead of showing their table.
        self._legend = Legend([note for note in self.stage.NOTES if note not in TABLE_NOTES])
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

    def _start_runner(self) -> None:
        self.stage = self._new_runner()
        self.stage.has_table = True

    def _is_title(self) -> bool:
        return len(self.recording.frames) == 1 and not self.recording.sentences[0]

    def _begin_scene(self) -> None:
        """Follow the stage to another cluster. After `undo`, that one has a history, which must be observed in a replay."""
        recording, played = self.recording, self.stage.played
        is_default_unused = len(recording.scenes) == 1 and self._timeline.is_unused
        if played and played[-1].startswith("voters "):
            self._timeline = _Timeline(self.stage.cluster)
        else:
            self._start_runner()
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
                recording.frames[number] = replace(
                    start, sentence=frame.sentence, step=frame.step, told=frame.told, notes=frame.notes
                )

    def _add_frame(self, step: str = "", told: Sequence[str] = ()) -> None:
        if self._comment:
            self.recording.sentences.append(self._comment)
            self._comment = ""
        self.recording.frames.append(self._frame(step, told))

    def _frame(self, step: str = "", told: Sequence[str] = ()) -> Frame:
        stage, timeline = self.stage, self._timeline
        nodes = [stage.cluster.view(name) for name in stage.cluster.servers]
        last_index = max(node.last_index for node in nodes)
        first_index = max(1, last_index - _COLUMNS_COUNT + 1)
        timeline.scene.columns_count = max(timeline.scene.columns_count, last_index - first_index + 1)
        waiting = [f"The client of {name} waits for {word}." for name, word in stage.waiting_clients()]
        return Frame(
            scene=len(self.recording.scenes) - 1,
            sentence=len(self.recording.sentences) - 1,
            step=printable(step),
            start=timeline.start,
            end=timeline.end,
            told=[printable(line) for line in told if not (_ANSWER.match(line) or line.startswith("Harm: "))],
            notes=self._legend.new_notes([f"> {step}" if step else "", *told]),
            answers=timeline.answers[-_CLIENTS_COUNT:],
            new_answers_count=sum(1 for line in told if _ANSWER.match(line)),
            waiting=[printable(line) for line in waiting[-_CLIENTS_COUNT:]],
            harm=printable(stage.harm or ""),
            first_index=first_index,
            nodes=[_state_of(node, first_index, timeline.commit_indexes.get(node.name, 0)) for node in nodes],
        )


class _Timeline:
    """Observes the events of one cluster, by wrapping the methods through which all of them pass."""

    def __init__(self, cluster: SteppedCluster) -> None:
        self.cluster, self.scene = cluster, Scene()
        self.start = self.end = 0.0
        self.answers: list[str] = []
        #: A node that is down keeps its last commit index here, so that the page shows what the node had committed.
        self.commit_indexes: dict[str, int] = {}
        self._frame = 0
        self._times: dict[str, float] = {}
        self._roles: dict[str, tuple[str, int]] = {}
        #: By the identity of the envelope, because equal messages can wait together.
        self._waiting: dict[int, tuple[Any, Arrow]] = {}
        for name in cluster.servers:
            self._observe(name)
        self.end = 1.0
        deliver, settle, crash = cluster.deliver, cluster.settle, cluster.crash

        def observed_deliver(envelope: Any) -> None:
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

    def play(self, stage: StepRunner[Any], line: str, frame: int) -> list[str]:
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
            if are_separated(self.cluster.partitions, above, below):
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
            if are_separated(partitions, arrow.sender, arrow.to):
                arrow.barrier = _first_barrier(partitions, list(self.cluster.servers), arrow)

    def _time_of(self, name: str) -> float:
        return max(self._times.get(name, 0), self.start + _EVENT_TIME)

    def _arrive(self, envelope: Any) -> None:
        if self.cluster.view(envelope.to).role == "down":
            return
        _, arrow = self._waiting.pop(id(envelope))
        arrow.fate, arrow.end_frame = "delivered", self._frame
        arrow.end_time = self._times[envelope.to] = max(arrow.sent_time + 1, self._time_of(envelope.to) + _EVENT_TIME)

    def _observe(self, name: str) -> None:
        """Note the role of a node, and what it has sent since its previous event."""
        node = self.cluster.view(name)
        role, time = (node.role, node.term), self._time_of(name)
        if node.commit_index is not None:
            self.commit_indexes[name] = node.commit_index
        if role != self._roles.get(name):
            self._roles[name], self._times[name] = role, time
            self.scene.changes.append(Change(name, *role, time, self._frame))
        for envelope in self.cluster.wire:
            if envelope.sender == name and id(envelope) not in self._waiting:
                text = printable(self.cluster.text_of(envelope.message))
                arrow = Arrow(name, envelope.to, self.cluster.label_of(envelope.message), text, time, self._frame)
                self._waiting[id(envelope)], self._times[name] = (envelope, arrow), time
                self.scene.messages.append(arrow)


def _first_barrier(partitions: list[frozenset[str]], names: list[str], arrow: Arrow) -> str:
    """Return the node above the first partition that an arrow meets."""
    first, last = names.index(arrow.sender), names.index(arrow.to)
    neighbours = pairwise(names[min(first, last) : max(first, last) + 1])
    barriers = [above for above, below in neighbours if are_separated(partitions, above, below)]
    return barriers[0] if first < last else barriers[-1]


def _state_of(node: NodeView, first_index: int, commit_index: int) -> NodeState:
    cells = []
    for index in range(first_index, node.last_index + 1):
        term, word = node.entry_at(index)
        cells.append(Cell(index, term, printable(word), is_committed=index <= commit_index or term == 0))
    return NodeState(node.name, node.role, node.term, node.vote, cells)
