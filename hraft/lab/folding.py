"""Folds the deliveries that do not matter for a counterexample, so that a reader sees the few that do."""

from hraft.lab.messages import AppendEntriesResponse, RequestVoteResponse
from hraft.lab.narration import text_of
from hraft.lab.state import Event


class Fold:
    """Collects the consecutive minor deliveries of one step.

    While time passes, a message that changes nothing can be the reason for a lack of progress. So with `is_time_passing`, only
    the repetitions of a message are minor.
    """

    def __init__(self, is_time_passing: bool = False) -> None:
        self._is_time_passing = is_time_passing
        self._seen: set[tuple[str, str, str]] = set()
        #: The link and the description of each delivery that has been added, but not yet taken.
        self._deliveries: list[tuple[str, list[str]]] = []

    def is_minor(self, event: Event) -> bool:
        """Return whether an event is a delivery that can be folded. Call this once for each event."""
        if len(event.arguments) != 2 or event.after != event.before or event.saved is not None:
            return False
        sender, message = event.arguments
        delivery = (sender, event.name, text_of(message))
        is_repeated = delivery in self._seen
        self._seen.add(delivery)
        return is_repeated or not (self._is_time_passing or _can_be_counted(event))

    def add(self, event: Event, lines: list[str]) -> None:
        self._deliveries.append((f"{event.arguments[0]}->{event.name}", lines))

    def take_last(self) -> list[str]:
        """Remove the latest delivery, and return its full description."""
        return self._deliveries.pop()[1] if self._deliveries else []

    def take(self) -> list[str]:
        """Remove all deliveries, and return one line for them. A single delivery keeps its full description."""
        if len(self._deliveries) < 2:
            return self.take_last()
        links = ", ".join(dict.fromkeys(link for link, _ in self._deliveries))
        line = f"... {len(self._deliveries):,} messages change no role, term, vote, log or commit index ({links})"
        self._deliveries.clear()
        return [line]


def _can_be_counted(event: Event) -> bool:
    """Return whether a response can count towards a majority.

    The lab cannot see the attributes in which a student counts votes and replicas. So such a response can be the cause of a
    failure, although it changes none of the state that the lab checks.
    """
    message, state = event.arguments[1], event.before
    if isinstance(message, RequestVoteResponse):
        return message.vote_granted and state.role == "candidate"
    if isinstance(message, AppendEntriesResponse):
        return message.success and state.role == "leader" and message.match_index > state.commit_index
    return False
