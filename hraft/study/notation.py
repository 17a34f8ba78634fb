"""Formats log entries, messages and the state of a whole cluster as text for `hraft study`."""

from collections import Counter
from collections.abc import Callable

from hraft.raft.types import (
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    EntryKind,
    InstallSnapshot,
    InstallSnapshotResponse,
    Message,
    PreVote,
    PreVoteResponse,
    RequestVote,
    RequestVoteResponse,
    Save,
)
from hraft.study.views import NodeView, SteppedCluster

#: The maximum number of log entries in the table of nodes. The table shows the newest entries.
_COLUMNS_COUNT = 20
TEXTS = {EntryKind.NOOP: "noop"}


def text_of_entry(entry: Entry) -> str:
    """Format an entry as `index.term:content`. For example, `3.2:set` is entry 3 of term 2 with the command `set`."""
    if entry.configuration is not None:
        members = [*entry.configuration.voters, *(f"({learner})" for learner in entry.configuration.learners)]
        return f"{entry.index}.{entry.term}:[{' '.join(members)}]"
    return f"{entry.index}.{entry.term}:{TEXTS.get(entry.kind) or entry.command.decode()}"


def text_of(message: Message) -> str:
    """Format a message as one line. Some less important fields are left out."""
    if isinstance(message, AppendEntries):
        entries = f" {', '.join(text_of_entry(entry) for entry in message.entries)}" if message.entries else " heartbeat"
        read_round = f" round {message.read_round}" if message.read_round else ""
        place = f"after {message.prev_log_index}.{message.prev_log_term}"
        return f"AppendEntries term {message.term} {place}{entries} commit {message.leader_commit}{read_round}"
    if isinstance(message, AppendEntriesResponse):
        read_round = f" round {message.read_round}" if message.read_round else ""
        if message.success:
            return f"AppendEntriesResponse term {message.term} match {message.match_index}{read_round}"
        if not message.conflict_index:
            return f"AppendEntriesResponse term {message.term} refused: the leader's term is over"
        hint = f"its log ends at {message.last_log_index}"
        if message.conflict_term:
            hint += f", and has term {message.conflict_term} from {message.conflict_index} on"
        return f"AppendEntriesResponse term {message.term} refused {message.prev_log_index}: {hint}{read_round}"
    if isinstance(message, InstallSnapshot):
        return f"InstallSnapshot term {message.term} of {message.snapshot.index}.{message.snapshot.term}"
    if isinstance(message, PreVoteResponse | RequestVoteResponse):
        return f"{type(message).__name__} term {message.term} {'granted' if message.vote_granted else 'refused'}"
    if isinstance(message, PreVote | RequestVote):
        return f"{type(message).__name__} term {message.term} last {message.last_log_index}.{message.last_log_term}"
    words = [f"{name} {getattr(message, name)}" for name in message.__struct_fields__]
    return f"{type(message).__name__} {' '.join(words)}"


def label_of(message: Message) -> str:
    """Return a short label for the message's arrow in the sequence diagram."""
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


def text_of_save(save: Save) -> str:
    """Describe in one line what `save` writes to the disk."""
    words = [f"term {save.hard_state.term}"]
    if save.hard_state.voted_for:
        words.append(f"vote {save.hard_state.voted_for}")
    if save.install:
        words.append(f"install {save.install.snapshot.index}" + (" keep the rest" if save.install.keep_suffix else ""))
    if save.truncate_from is not None:
        words.append(f"truncate from {save.truncate_from}, then")
    words += [text_of_entry(entry) for entry in save.entries]
    return " ".join(words)


def table_of(cluster: SteppedCluster, width: int = 1000, paint: Callable[[str, int], str] = lambda text, term: text) -> list[str]:
    """Return the lines of a table that shows each node's state and the number of messages waiting for it.

    For a node that is down, the table shows the state on its disk. The oldest log entries are left out until the lines fit into
    `width` characters, or only one entry remains. `paint(text, term)` is called for each cell that shows a term, and returns the
    text, optionally coloured.
    """
    nodes = [cluster.view(name) for name in cluster.servers]
    waiting = Counter(envelope.to for envelope in cluster.wire)
    last_index = max(node.last_index for node in nodes)
    indexes = range(max(1, last_index - _COLUMNS_COUNT + 1), last_index + 1)
    headings = ["node", "role", "term", "vote", "commit", "inbox", "log"]
    rows = [[*headings, *map(str, indexes)]]
    for node in nodes:
        commit = "-" if node.commit_index is None else node.commit_index
        cells = node.name, node.role, node.term, node.vote or "-", commit, waiting[node.name], ""
        rows.append([*map(str, cells), *(_term_at(node, index) for index in indexes)])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    log_column = len(headings)
    while len(widths) > log_column + 1 and sum(widths) + 2 * (len(widths) - 1) > width:
        del widths[log_column]
        for row in rows:
            del row[log_column]
    lines = [list(map(str.ljust, row, widths, strict=True)) for row in rows]
    for line in lines[1:]:
        for column in (headings.index("term"), *range(log_column, len(widths))):
            if (term := line[column].strip()).isdecimal():
                line[column] = line[column].replace(term, paint(term, int(term)))
    table = ["  ".join(line).rstrip() for line in lines]
    return table + [f"partition: {' '.join(sorted(group))}" for group in cluster.partitions]


def _term_at(node: NodeView, index: int) -> str:
    if index > node.last_index:
        return ""
    return str(node.entry_at(index).term or "s")
