"""Messages that wait until what they promise is on disk."""

from unittest import TestCase

from hraft.raft.state import Outbox
from hraft.raft.types import TimeoutNow


class OutboxTests(TestCase):
    """Persist, then send."""

    def test_messages_are_held_until_their_save_is_done(self) -> None:
        """A message leaves with the save that it names, or any later one, in the order it was given."""
        outbox = Outbox("n1")
        for term, number in ((1, 0), (2, 1), (3, 2)):
            outbox.send_after_save("n2", TimeoutNow(term), number)
        sent = []
        for number in (0, 1, 2):
            outbox.saved(number)
            sent.append([envelope.message.term for envelope in outbox.take()])
        self.assertEqual([[1], [2], [3]], sent)

    def test_the_oldest_held_messages_are_dropped_above_a_limit(self) -> None:
        """A disk that hangs for long does not fill the memory: the oldest go, and Raft sends them again."""
        outbox = Outbox("n1")
        for term in range(5000):
            outbox.send_after_save("n2", TimeoutNow(term), 1)
        outbox.saved(1)
        self.assertEqual(list(range(5000 - 1024, 5000)), [envelope.message.term for envelope in outbox.take()])
