"""Those who want to know what becomes of a node."""

from twisted.trial.unittest import SynchronousTestCase

from hraft.node.interface import SnapshotPolicy
from tests.support.node_clusters import Cluster, Member


class RecordingObserver:
    """Reads the store at each notification."""

    def __init__(self, member: Member) -> None:
        self.member = member
        self.revisions: list[int] = []
        self.terms: list[int | None] = []
        member.service.observe(self)

    @property
    def revision(self) -> int:
        revision: int = self.member.service.state_machine.revision  # type: ignore[attr-defined]
        return revision

    def applied(self) -> None:
        self.revisions.append(self.revision)

    def leading(self, term: int | None) -> None:
        self.terms.append(term)


class ObserverTests(SynchronousTestCase):
    """An observer that reads at each notification misses nothing."""

    def test_observers_are_notified_of_applied_entries(self) -> None:
        """On every node, and when it can be read."""
        cluster = Cluster().bootstrap(3)
        looking = [RecordingObserver(member) for member in cluster.members.values()]
        cluster.write_many(20)
        cluster.settle()
        for each in looking:
            self.assertEqual((20, 20, sorted(each.revisions)), (each.revision, each.revisions[-1], each.revisions))

    def test_observers_are_notified_before_reads_are_answered(self) -> None:
        """A new watch sends pending changes to all others. Those of a user who was just removed must have ended by then."""
        cluster = Cluster().bootstrap(3)
        late = cluster.followers()[0]
        looking = RecordingObserver(late)
        cluster.network.lets_pass = lambda envelope: envelope.to != late.node_id
        cluster.write("a", "1")
        reading = late.service.confirm_read().addCallback(lambda _: looking.revisions[-1:])
        cluster.run(0.05)
        cluster.network.lets_pass = lambda envelope: True
        self.assertEqual([1], cluster.wait_for(reading).value)

    def test_observers_are_notified_of_leadership_changes(self) -> None:
        """When one begins and when it ends, for what only a leader may do; and at once of the one that has begun already."""
        cluster = Cluster().bootstrap(3)
        old, (new, _) = cluster.the_leader(), cluster.followers()
        term = old.service.status().term
        looking = [RecordingObserver(old), RecordingObserver(new)]
        cluster.network.lets_pass = lambda envelope: old.node_id not in (envelope.sender, envelope.to)
        cluster.run(5.0)
        leader = cluster.the_leader()
        self.assertIsNot(old, leader)
        self.assertEqual([term, None], looking[0].terms)
        self.assertEqual([leader.service.status().term] if leader is new else [], looking[1].terms)

    def test_leadership_begins_with_the_first_entry_of_the_term(self) -> None:
        """Before it is applied, what earlier leaders acknowledged may be missing here."""
        cluster = Cluster().bootstrap(3)
        old, (first, second) = cluster.the_leader(), cluster.followers()
        looking = [RecordingObserver(first), RecordingObserver(second)]
        for member in (first, second):
            applying = member.service._runtime.applier  # type: ignore[union-attr]
            applying.committed = lambda entries: None  # type: ignore[method-assign]
        old.crash()
        new = cluster.elect(other_than=old)
        cluster.run(1.0)
        self.assertIs(new, cluster.the_leader())
        self.assertEqual([[], []], [each.terms for each in looking])

    def test_observers_are_notified_of_a_restored_snapshot(self) -> None:
        """A follower was cut off for so long that its state machine is replaced; it must not look at the old one."""
        cluster = Cluster(snapshot_policy=SnapshotPolicy(entries_count=10, kept_entries_count=1)).bootstrap(3)
        late = cluster.followers()[0]
        looking, before = RecordingObserver(late), late.service.state_machine
        cluster.network.lets_pass = lambda envelope: late.node_id not in (envelope.sender, envelope.to)
        cluster.write_many(40)
        cluster.run(1.0)
        self.assertEqual([], looking.revisions)
        cluster.network.lets_pass = lambda envelope: True
        cluster.settle()
        self.assertIsNot(before, late.service.state_machine)
        self.assertEqual((40, 40), (looking.revision, looking.revisions[-1]))
