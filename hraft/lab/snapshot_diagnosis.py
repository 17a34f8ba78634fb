"""Points out events that contradict the rules for snapshots in Section 7 and Figure 13 of the paper.

As in `hraft.lab.diagnosis`, these warnings never fail a check. Each function yields the texts of its warnings.
"""

from collections.abc import Iterator

from hraft.lab.messages import AppendEntries, AppendEntriesResponse, InstallSnapshot
from hraft.lab.narration import common_length, text_of_entries
from hraft.lab.state import Event


def begins_in_snapshot(event: Event) -> bool:
    """Return whether a node gets an AppendEntries of a current leader, but has discarded the message's previous entry."""
    if event.method != "on_append_entries":
        return False
    request: AppendEntries = event.arguments[1]
    return request.term >= event.before.term and request.prev_log_index < event.before.snapshot.last_index


class SnapshotDiagnosis:
    """Follows the events of one run."""

    def __init__(self) -> None:
        #: Maps a leader, a peer and a term to the latest response that the leader has received from that peer.
        self._responses: dict[tuple[str, str, int], AppendEntriesResponse] = {}

    def warnings(self, event: Event) -> Iterator[str]:
        """Yield what is wrong with an event."""
        name, after = event.name, event.after
        if event.method == "on_install_snapshot":
            yield from _of_install(event, *event.arguments)
        elif begins_in_snapshot(event):
            for text in _of_overlapping_append(event, event.arguments[1]):
                yield f"{text}; skip the entries that the snapshot includes, and handle the rest of the message as usual"
        elif event.method == "on_append_entries_response":
            peer, response = event.arguments
            self._responses[name, peer, response.term] = response
        if after.commit_index < after.snapshot.last_index:
            fact = f"its snapshot has the committed entries up to index {after.snapshot.last_index}"
            if event.method == "on_start":
                yield f"{name} restarts with the commit index {after.commit_index}, although {fact}"
            elif after.snapshot != event.before.snapshot:
                yield f"{name} does not raise its commit index, although {fact}"
        for to, message in event.sent:
            if isinstance(message, InstallSnapshot):
                yield from self._of_sending(event, to, message.snapshot.last_index)

    def _of_sending(self, event: Event, to: str, index: int) -> Iterator[str]:
        start = f"{event.name} sends InstallSnapshot to {to}"
        response = self._responses.get((event.name, to, event.after.term))
        if event.after.role != "leader":
            yield f"{start}, although it is a {event.after.role}"
        elif index == 0:
            yield f"{start}, although the snapshot is empty"
        elif response is not None and response.success and response.match_index >= index:
            yield f"{start}, although {to} has acknowledged the snapshot's last index {index}, and needs only later entries"


def _of_install(event: Event, leader: str, request: InstallSnapshot) -> Iterator[str]:
    name, before, after, snapshot = event.name, event.before, event.after, request.snapshot
    index = snapshot.last_index
    if request.term < before.term:
        if any(response.success for response in _responses_in(event)):
            yield f"{name} accepts a snapshot of a leader of term {request.term}, although it is in term {before.term}"
        return
    if after.role == "candidate":
        yield f"{name} stays a candidate, although {leader} leads term {request.term}"
    last_entry = f"the snapshot's last entry {index}.{snapshot.last_term}"
    if before.has(index, snapshot._log[-1]):
        if removed := before.log[len(after.log) :]:
            yield f"{name} removes {text_of_entries(len(after.log), removed)}, although its log has {last_entry}"
    elif after.snapshot != snapshot:
        yield f"{name} does not install the snapshot with compact(), although its log lacks {last_entry}"
        return
    elif kept := after.log[index + 1 :]:
        yield f"{name} keeps {text_of_entries(index + 1, kept)}, although its log conflicts with {last_entry}"
    is_saved = event.saved is not None and (event.saved.snapshot, event.saved.log) == (after.snapshot, after.log)
    if after.snapshot != before.snapshot and not is_saved:
        yield f"{name} does not call persist() after it has installed the snapshot"
    yield from _of_result(event, lowest_index=index, matched_index=index, committed_index=index)


def _of_overlapping_append(event: Event, request: AppendEntries) -> Iterator[str]:
    """Check a node that may append the entries after its snapshot, or may only tell the leader where to continue."""
    before, after = event.before, event.after
    leader_log = before.log[: request.prev_log_index + 1] + tuple(request.entries)
    is_known = before.log[: len(leader_log)] == leader_log
    if after.log != before.log and (is_known or after.log != leader_log):
        expected = text_of_entries(1, (before.log if is_known else leader_log)[1:])
        yield f"the log of {event.name} should now have {expected}, but has {text_of_entries(1, after.log[1:])}"
        return
    matched_index = common_length(after.log, leader_log) - 1
    lowest_index = min(matched_index, before.snapshot.last_index)
    yield from _of_result(event, lowest_index, matched_index, min(request.leader_commit, matched_index))


def _of_result(event: Event, lowest_index: int, matched_index: int, committed_index: int) -> Iterator[str]:
    """Check the response and the commit index of a node that has handled a current leader's request.

    The node must acknowledge at least `lowest_index`. The request shows that the logs are equal up to `matched_index`, and that
    the entries up to `committed_index` are committed.
    """
    name, before, after = event.name, event.before, event.after
    # Committed entries are in the log of each later leader, so a node can always acknowledge them.
    known_index = max(before.commit_index, before.snapshot.last_index)
    highest_index = max(matched_index, known_index)
    fact = f"its log is known to equal the leader's up to index {highest_index}"
    responses = _responses_in(event)
    if not responses:
        yield f"{name} does not respond, so the leader will resend this message forever; {fact}"
    for response in responses:
        if response.success:
            if not lowest_index <= response.match_index <= highest_index:
                yield f"{name} reports match {response.match_index}, but {fact}"
        elif isinstance(response.match_index, int) and response.match_index < max(lowest_index, 1):
            # A refusal with a higher hint can move the leader forward.
            yield f"{name} refuses the message, so the leader goes further back, although {fact}"
    if after.commit_index < before.commit_index:
        yield f"{name} lowers its commit index, which should only rise"
    elif after.commit_index > max(committed_index, known_index):
        yield f"{name} commits {after.commit_index}, but the message shows a commit only up to index {committed_index}"


def _responses_in(event: Event) -> list[AppendEntriesResponse]:
    return [message for _, message in event.sent if isinstance(message, AppendEntriesResponse)]
