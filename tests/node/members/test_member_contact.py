"""Lost and returning members are events."""

import pytest
from twisted.trial.unittest import SynchronousTestCase

from tests.support.node_clusters import Cluster

pytestmark = pytest.mark.slow


class MemberContactTests(SynchronousTestCase):
    def test_a_member_that_dies_and_returns(self) -> None:
        """Each other member records both once, and a short interruption not at all."""
        cluster = Cluster().bootstrap(3)
        lost, *others = (*cluster.followers(), cluster.the_leader())
        is_connected = {member: member.transport.is_connected for member in others}

        def said() -> list[list[str]]:
            return [
                [event.words for event in member.service.event_history.after(0) if event.words.startswith(f"{lost.node_id} is")]
                for member in others
            ]

        def cut(seconds: float) -> None:
            for member in others:
                member.transport.is_connected = lambda peer: peer != lost.node_id  # type: ignore[method-assign]
            cluster.run(seconds)
            for member in others:
                member.transport.is_connected = is_connected[member]  # type: ignore[method-assign]
            cluster.run(2.0)

        cut(1.0)
        self.assertEqual([[], []], said())
        cut(30.0)
        down = f"{lost.node_id} is down, or cannot be reached from this node"
        for words in said():
            self.assertEqual(down, words[0])
            self.assertRegex(words[1], rf"{lost.node_id} is back after (29|30|31) s")
            self.assertEqual(2, len(words))
