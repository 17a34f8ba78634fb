"""Records a run of `hraft study` for its HTML page: a frame for each step, and when each message was sent, delivered or lost.

Times are logical, as in a Lamport diagram: a message takes at least one time unit, and each step begins after the previous step
has ended.
"""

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

#: The maximum number of log entries that a frame shows for each node. A frame shows the highest indexes that exist in the
#: cluster.
_COLUMNS_COUNT = 11
#: The diagram shows only the end of a long step, and always less than this many units of logical time. If the step has a warning,
#: the diagram shows the time around its first warning instead. The other messages of the step are not recorded.
_VISIBLE_TIME = 30
#: The logical time between two consecutive events of one node.
_EVENT_TIME = 0.25
#: The maximum number of client responses in a frame, and also of waiting clients. The newest ones are kept.
_CLIENTS_COUNT = 20
_ANSWER = re.compile(r" *[\w-]+ (tells|leaves) its client")
_SENTENCE_ENDS = (".", "!", "?")


class Cell(msgspec.Struct, frozen=True):
    """A log entry as the page shows it. `term` is 0 if a snapshot has replaced the entry."""

    index: int
    term: int
    word: str
    is_committed: bool


class NodeState(msgspec.Struct, frozen=True):
    """A node's state after a step. If `role` is "down", the fields describe the node's disk."""

    name: str
    role: str
    term: int
    vote: str | None
    log: list[Cell]


class Change(msgspec.Struct, frozen=True):
    """A change of a node's role or term, with its logical time and the number of its frame."""

    node: str
    role: str
    term: int
    time: float
    frame: int


class Arrow(msgspec.Struct):
    """A message, drawn as an arrow. It is sent in frame number `sent_frame`, and is delivered or lost in `end_frame`."""

    sender: str
    to: str
    label: str
    text: str
    sent_time: float
    sent_frame: int
    fate: Literal["waiting", "delivered", "lost"] = "waiting"
    end_time: float = 0
    end_frame: int = 0
    #: If the message was lost while a partition separated its sender and receiver, the name of the node that the diagram draws
    #: just above that partition (see `Barrier.above`). Otherwise None.
    barrier: str | None = None
    #: Whether the message does not matter for a counterexample. The diagram draws such a message faintly.
    is_minor: bool = False


class Moment(msgspec.Struct, frozen=True):
    """The node and the logical time of an event."""

    node: str
    time: float


class Barrier(msgspec.Struct, frozen=True):
    """A network partition during one step. The diagram draws it between the node `above` and the node below that one."""

    above: str
    start: float
    end: float
    frame: int


class Scene(msgspec.Struct):
    """The diagram of one cluster's history. The steps `voters` and `undo` replace the cluster, so each starts a new scene."""

    messages: list[Arrow] = []
    changes: list[Change] = []
    barriers: list[Barrier] = []
    columns_count: int = 0


class Frame(msgspec.Struct, frozen=True):
    """What the page shows after one step, or for a comment that has no step.

    `scene` is an index into `Recording.scenes`, and `sentence` is an index into `Recording.sentences`.
    """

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
    #: The event that has caused the step's first warning, if there is one.
    first_warning: Moment | None = None


class Recording(msgspec.Struct):
    """A whole recorded run. `without` names the Raft rule that was removed, if any. `absence` describes the effect of that."""

    title: str
    without: str | None
    absence: str
    #: The name of the student's file, or "" if the nodes run hraft's own Raft.
    student_file: str = ""
    sentences: list[str] = []
    scenes: list[Scene] = []
    frames: list[Frame] = []

    def open_with_harm(self, explanation: Iterable[str]) -> None:
        """Show the failure of the last frame also on the first frame, with these lines of explanation."""
        self.frames[0] = replace(self.frames[0], harm=self.frames[-1].harm, told=[printable(line) for line in explanation])


def record(title: str, lines: Iterable[tuple[int, str]], without: str | None = None, is_typed: bool = False) -> Recording:
    """Record steps on the real Raft core, optionally without one of its rules. See `record_into`."""
    recording = Recording(printable(title), without, RULES[without].absence if without else "")
    record_into(recording, lines, lambda: Stage(without), is_typed)
    return recording


def record_into(
    recording: Recording, lines: Iterable[tuple[int, str]], new_runner: Callable[[], StepRunner[Any]], is_typed: bool = False
) -> StepRunner[Any]:
    """Run steps and record them in `recording`. Return the step runner in its final state.

    `lines` holds the steps and comments with their line numbers. Recording stops at the first failure, such as a safety
    violation, and an invalid step raises WrongStep.

    With `is_typed`, recording continues after a failure, and invalid steps are skipped. This is meant for steps that a user has
    typed interactively.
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
        # Leave out the explanations of the text table, because the page draws the nodes instead of showing that table.
        self._legend = Legend([note for note in self.stage.NOTES if note not in TABLE_NOTES])
        self._timeline = _Timeline(self.stage.cluster)
        #: The comment text that has been read, but not yet added to a frame.
        self._comment = ""
        recording.sentences.append("")
        recording.scenes.append(self._timeline.scene)
        recording.frames.append(self._frame())

    def comment(self, words: str) -> None:
        """Store a comment line, to be shown with the next step.

        Two kinds of comment are shown in a frame without a step: the title, which is the first sentence, and a complete sentence
        that is followed by another comment.
        """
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
        """Start a new scene, because the last step has replaced the runner's cluster.

        `voters` and `undo` replace the cluster, and so does a step that is rolled back because a node failed in it. After `undo`
        or a rollback, the new cluster already has a history that no timeline has observed. So the remaining steps are replayed on
        a new runner to record that history.
        """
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
            # The run chose its own voters before it used the default cluster. Rewrite the frames recorded so far, so that the
            # page never shows the default voters.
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
            first_warning=timeline.first_warning,
        )


class _Timeline:
    """Records the events of one cluster in a `Scene`, by wrapping the cluster's `deliver`, `settle` and `crash` methods."""

    def __init__(self, cluster: SteppedCluster) -> None:
        self.cluster, self.scene = cluster, Scene()
        self.start = self.end = 0.0
        self.answers: list[str] = []
        #: The last known commit index of each node. It is kept while a node is down, so that the page still shows what the node
        #: had committed.
        self.commit_indexes: dict[str, int] = {}
        self.first_warning: Moment | None = None
        self._stage: StepRunner[Any] | None = None
        self._frame = 0
        self._times: dict[str, float] = {}
        self._roles: dict[str, tuple[str, int]] = {}
        #: The undelivered messages and their arrows. The key is `id(envelope)`, because several equal messages can be waiting at
        #: once.
        self._waiting: dict[int, tuple[Any, Arrow]] = {}
        for name in cluster.servers:
            self._observe(name)
        self.end = 1.0
        deliver, settle, crash = cluster.deliver, cluster.settle, cluster.crash

        def observed_deliver(envelope: Any) -> None:
            arrow = self._arrive(envelope)
            deliver(envelope)
            if arrow and self._stage:
                arrow.is_minor = self._stage.is_delivery_minor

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
        """Run the step `line`, record its events under the frame number `frame`, and return the step's output lines."""
        start, messages_count, partitions = self.start, len(self.scene.messages), list(self.cluster.partitions)
        self._frame, self.start = frame, self.end
        self._stage, self.first_warning = stage, None
        stage.on_warning = self._note_warning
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
        """Delete the arrows that ended too long ago to be visible in the diagram.

        The first `kept_count` arrows of the scene are always kept.
        """
        messages = self.scene.messages
        messages[kept_count:] = filter(self._is_visible, messages[kept_count:])

    def _is_visible(self, arrow: Arrow) -> bool:
        if arrow.fate == "waiting" or arrow.end_time > self.end - _VISIBLE_TIME:
            return True
        if self.first_warning is None:
            return False
        time = self.first_warning.time
        return arrow.end_time > time - _VISIBLE_TIME and arrow.sent_time < time + _VISIBLE_TIME

    def _note_warning(self, name: str) -> None:
        if self.first_warning is None:
            self.first_warning = Moment(name, self._time_of(name))

    def _note_losses(self, partitions: list[frozenset[str]]) -> None:
        """Mark as lost each message that has left the cluster's `wire` without being delivered."""
        for key in self._waiting.keys() - set(map(id, self.cluster.wire)):
            _, arrow = self._waiting.pop(key)
            arrow.fate, arrow.end_frame = "lost", self._frame
            arrow.end_time = max(arrow.sent_time + 1, self.start + _EVENT_TIME)
            self.end = max(self.end, arrow.end_time + _EVENT_TIME)
            if are_separated(partitions, arrow.sender, arrow.to):
                arrow.barrier = _first_barrier(partitions, list(self.cluster.servers), arrow)

    def _time_of(self, name: str) -> float:
        return max(self._times.get(name, 0), self.start + _EVENT_TIME)

    def _arrive(self, envelope: Any) -> Arrow | None:
        if self.cluster.view(envelope.to).role == "down":
            return None
        _, arrow = self._waiting.pop(id(envelope))
        arrow.fate, arrow.end_frame = "delivered", self._frame
        arrow.end_time = self._times[envelope.to] = max(arrow.sent_time + 1, self._time_of(envelope.to) + _EVENT_TIME)
        return arrow

    def _observe(self, name: str) -> None:
        """Record any change of a node's role or term, and the messages that the node has sent since its previous event."""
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
    """Find the first partition that `arrow` crosses in the diagram, and return the name of the node drawn just above it."""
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
