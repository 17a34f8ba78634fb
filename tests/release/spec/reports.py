"""Puts a rejected line of a recorded run into words."""

from tests.release.spec.recorder import Recorder
from tests.release.spec.tlc import literal

_STATE = "term {}, vote {}, role {}, commit index {}, saved index {}, last entry {} of term {}, voters {}"

#: For each kind of line: what the node has done, and when Raft.tla allows that.
MEANINGS = {
    "BeginSave": ("begins a save", "no other save is running"),
    "EndSave": ("ends a save", "a save is running"),
    "Restart": (f"starts with {_STATE}", "that is the state on its disk, and those entries are committed"),
    "AdoptTerm": ("adopts term {}", "that term is later than its own"),
    "StepDown": ("becomes a follower", "it is a leader or a candidate"),
    "Campaign": ("campaigns", "it is a voter, or its removal may be uncommitted"),
    "AskAgain": ("may repeat its vote request", "it is a candidate"),
    "Vote": (
        "votes for node {} in term {}, whose last entry is {} of term {}",
        "its vote in this term is free, its own log is not empty, and the candidate's log is up to date",
    ),
    "TakeOffice": ("becomes the leader", "a majority of its voters has saved a vote for it in this term"),
    "Write": ("appends the data {}", "it is the leader"),
    "ChangeVoter": (
        "appends the data {}, which promotes or removes node {}",
        "it is the leader, and has committed the last change and an entry of its own term",
    ),
    "Commit": ("commits entry {}", "that entry is of its own term, and a majority of its voters has saved it in this term"),
    "Accept": (
        "accepts the entries after {} up to {}, and the commit index {}",
        "it follows that leader, has the preceding entry, and replaces no committed entry",
    ),
    "AckCommitted": ("answers a snapshot with its commit index", "it follows that leader"),
    "BeginRound": ("begins a round of heartbeats", "it is the leader"),
    "Echo": ("receives round {}", "the leader of its term has begun that round"),
    "AskForRead": ("asks for a read index", "it is running"),
    "state": (f"has {_STATE}", "the preceding actions lead to that state"),
    "offers": (
        "sends, in term {}, after entry {} of term {}, the entries {}, the commit index {} and round {}",
        "it has campaigned in that term, whose leader has had those entries, that commit index and that round",
    ),
    "ack": ("acknowledges, in term {}, the entries up to {}", "it has accepted them in that term, and they are on its disk"),
    "echo": ("echoes, in term {}, round {}", "it has received that round from the leader of that term"),
    "requests": (
        "requests votes in term {}, with the last entry {} of term {}",
        "its campaign is on its disk, and that was its last saved entry",
    ),
    "votes": ("sends, in term {}, a vote for node {}", "that vote is on its disk"),
    "applies": ("applies, from index {} on, the entries {}", "they are in its log, and it has committed them"),
    "answers": (
        "answers a read that arrived after round {} with the index {}",
        "a majority of its voters has echoed a later round, which began with that commit index of its own term",
    ),
    "answers at once": (
        "answers a request of node {} from term {} with the read index {}",
        "it leads that term, that is its commit index and of its own term, and the two nodes are a majority",
    ),
}


def rejection(run: Recorder, accepted_count: int, rules: list[str]) -> str:
    """Describe the line that TLC has rejected, after the preceding lines of the same node."""
    *earlier, rejected = run.lines[: accepted_count + 1]
    kind, node = rejected[:2]
    names = {number: name for name, number in run.numbers.items()}
    lines = [f"node {node} ({names[node]}) has taken a step that spec/Raft.tla does not allow:"]
    lines += [f"    {_in_words(line)}" for line in earlier if line[1] == node][-12:]
    lines.append(f"--> {_in_words(rejected)}")
    lines.append(f"A node may only do that if {MEANINGS[kind][1]}.")
    if rules:
        lines.append(f"Raft.tla would allow it without one of these rules, so the code may lack one: {', '.join(rules)}.")
    lines.append(f"The nodes are {names}, and entries are shown as <<term,data>>.")
    return "\n".join(lines)


def _in_words(line: tuple) -> str:
    kind, node, *arguments = line
    return f"{kind}: node {node} {MEANINGS[kind][0].format(*map(literal, arguments))}"
