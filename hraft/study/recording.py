"""Records a play for its page: a frame for each step, and when each message was sent, delivered or lost.

The time is logical, as in Lamport's diagrams: a message takes at least one unit, and each step begins after the previous one.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

import msgspec

from hraft.errors import printable
from hraft.raft.types import (
    AppendEntries,
    AppendEntriesResponse,
    EntryKind,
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
from hraft.study.notation import text_of
from hraft.study.stage import Stage, WrongStep

#: A frame has the last entries of the logs.
_COLUMNS_COUNT = 11
#: The diagram shows the end of a long step, which is less than this time. Earlier messages of the step are not kept.
_VISIBLE_TIME = 30
#: The time between two events of one node.
_EVENT_TIME = 0.25


class Cell(msgspec.Struct, frozen=True):
    """An entry of a log. Its term is 0 if a snapshot has replaced it."""

    index: int
    term: int
    word: str
    is_committed: bool


class NodeState(msgspec.Struct, frozen=True):
    """A node after a step, or its disk if the role is "down". Nodes with the same `side` can reach each other."""

    name: str
    role: str
    term: int
    vote: str | None
    side: int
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


class Scene(msgspec.Struct):
    """The history of one cluster. The step `voters` begins another scene."""

    messages: list[Arrow] = []
    changes: list[Change] = []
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
    harm: str
    first_index: int
    nodes: list[NodeState]


class Recording(msgspec.Struct):
    """A whole play. `without` is the rule that was removed."""

    title: str
    without: str | None
    sentences: list[str] = []
    scenes: list[Scene] = []
    frames: list[Frame] = []


def record(title: str, lines: Iterable[str], without: str | None = None) -> Recording:
    """Play steps and comments on a new stage. A wrong step gets a frame with its error message."""
    recorder = _Recorder(Recording(printable(title), without))
    for line in filter(None, lines):
        if line.startswith("#"):
            recorder.comment(printable(line.lstrip("#").strip()))
        else:
            recorder.step(line)
    return recorder.finish()


class _Recorder:
    """Turns steps and comments into frames."""

    def __init__(self, recording: Recording) -> None:
        self._recording = recording
        self._stage = Stage()
        self._timeline = _Timeline(self._stage.cluster, 0)
        #: The comment that no frame shows yet.
        self._comment = ""
        recording.sentences.append("")
        recording.scenes.append(self._timeline.scene)
        self._add_frame()

    def comment(self, words: str) -> None:
        """A comment belongs to the next step. A complete sentence before another comment gets a frame of its own."""
        recording = self._recording
        if self._comment.endswith((".", "!", "?")):
            self._show_comment()
        self._comment = f"{self._comment} {words}".strip()
        if len(recording.frames) == 1 and not recording.sentences[0] and self._comment.endswith((".", "!", "?")):
            self._show_comment()

    def step(self, line: str) -> None:
        recording, stage = self._recording, self._stage
        self._timeline.begin_step(len(recording.frames))
        try:
            told = stage.play(line)
        except WrongStep as error:
            told = [str(error)]
        self._timeline.end_step()
        if stage.cluster is not self._timeline.cluster:
            self._begin_scene()
        self._add_frame(line, told)

    def finish(self) -> Recording:
        if self._comment:
            self._show_comment()
        return self._recording

    def _show_comment(self) -> None:
        recording = self._recording
        if len(recording.frames) == 1 and not recording.sentences[0]:
            recording.sentences[0], self._comment = self._comment, ""
        else:
            self._add_frame()

    def _begin_scene(self) -> None:
        recording, previous = self._recording, self._timeline
        self._timeline = _Timeline(self._stage.cluster, 0)
        recording.scenes.append(self._timeline.scene)
        if len(recording.scenes) == 2 and previous.is_unused:
            # A play that begins by choosing its voters never shows the default ones.
            start = self._frame()
            recording.frames[:] = [
                msgspec.structs.replace(start, sentence=frame.sentence, step=frame.step, told=frame.told)
                for frame in recording.frames
            ]

    def _add_frame(self, step: str = "", told: Iterable[str] = ()) -> None:
        if self._comment:
            self._recording.sentences.append(self._comment)
            self._comment = ""
        self._recording.frames.append(self._frame(step, told))

    def _frame(self, step: str = "", told: Iterable[str] = ()) -> Frame:
        stage, timeline = self._stage, self._timeline
        servers = stage.cluster.servers.values()
        last_index = max((server.node or server.disk).last_index for server in servers)
        first_index = max(1, last_index - _COLUMNS_COUNT + 1)
        timeline.scene.columns_count = max(timeline.scene.columns_count, last_index - first_index + 1)
        return Frame(
            scene=len(self._recording.scenes) - 1,
            sentence=len(self._recording.sentences) - 1,
            step=printable(step),
            start=timeline.start,
            end=timeline.end,
            told=[printable(line) for line in told],
            answers=[],
            harm="",
            first_index=first_index,
            nodes=[_state_of(server, 0, first_index) for server in servers],
        )


class _Timeline:
    """Observes the events of one cluster, by wrapping the methods through which all of them pass."""

    def __init__(self, cluster: Cluster, frame: int) -> None:
        self.cluster, self.scene = cluster, Scene()
        self.start = self.end = 0.0
        self._frame = frame
        self._times: dict[str, float] = {}
        self._roles: dict[str, tuple[str, int]] = {}
        #: By the identity of the envelope, because equal messages can wait together.
        self._waiting: dict[int, tuple[Envelope, Arrow]] = {}
        self._earlier_messages_count = 0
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

    def begin_step(self, frame: int) -> None:
        self._frame, self.start = frame, self.end
        self._earlier_messages_count = len(self.scene.messages)

    def end_step(self) -> None:
        """Note the messages that have left the wire without arriving, and find the end of the step."""
        for name in self.cluster.servers:
            self._observe(name)
        self.end = max(self.start, *self._times.values()) + _EVENT_TIME
        for key in self._waiting.keys() - set(map(id, self.cluster.wire)):
            _, arrow = self._waiting.pop(key)
            arrow.fate, arrow.end_frame = "lost", self._frame
            arrow.end_time = max(arrow.sent_time + 1, self.start + _EVENT_TIME)
            self.end = max(self.end, arrow.end_time + _EVENT_TIME)
        first, earliest = self._earlier_messages_count, self.end - _VISIBLE_TIME
        messages = self.scene.messages
        messages[first:] = [arrow for arrow in messages[first:] if arrow.fate == "waiting" or arrow.end_time > earliest]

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
        role, time = _role_of(self.cluster.servers[name]), self._time_of(name)
        if role != self._roles.get(name):
            self._roles[name], self._times[name] = role, time
            self.scene.changes.append(Change(name, *role, time, self._frame))
        for envelope in self.cluster.wire:
            if envelope.sender == name and id(envelope) not in self._waiting:
                text = printable(text_of(envelope.message))
                arrow = Arrow(name, envelope.to, _label_of(envelope.message), text, time, self._frame)
                self._waiting[id(envelope)], self._times[name] = (envelope, arrow), time
                self.scene.messages.append(arrow)


def _role_of(server: Server) -> tuple[str, int]:
    if server.node is None:
        return "down", server.disk.hard_state.term
    return server.node.role.value, server.node.current_term


def _state_of(server: Server, side: int, first_index: int) -> NodeState:
    node = server.node
    log = node.state.log if node else server.disk
    commit_index = node.commit_index if node else 0
    cells = []
    for index in range(first_index, log.last_index + 1):
        entry = log.entry_at(index) if index > log.base.index else None
        if entry is None:
            cells.append(Cell(index, 0, "", is_committed=True))
        else:
            word = printable(entry.command.decode()) if entry.kind is EntryKind.COMMAND else ""
            cells.append(Cell(index, entry.term, word, is_committed=index <= commit_index))
    vote = (node.state if node else server.disk).hard_state.voted_for
    return NodeState(server.name, *_role_of(server), vote, side, cells)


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
