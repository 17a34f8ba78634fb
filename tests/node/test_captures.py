"""Commands do not change a snapshot while it is read, and the node keeps taking part in Raft."""

import pytest
from twisted.internet.defer import CancelledError

from hraft.errors import ProposalDropped, ReadFailed
from hraft.node.interface import BackgroundChecks, ReadLevel, SnapshotPolicy
from tests.node.application_cases import Total, cluster_of, count_up, delay_background
from tests.support.node_clusters import Outcome

LINE_SECONDS = 0.01


class Slow(Total):
    """Repeats its total on many lines, each of which takes time. Like a database cursor, it serves one user at a time."""

    clock = None
    lines_count = 200
    is_in_use = False

    def snapshot(self):
        assert not self.is_in_use
        self.is_in_use = True
        try:
            for _ in range(self.lines_count):
                self.clock.rightNow += LINE_SECONDS
                yield b"%d" % self.total
        finally:
            self.is_in_use = False

    canonical_lines = snapshot

    def apply(self, index, command):
        assert not self.is_in_use
        super().apply(index, command)
        return self.total


class SlowWithCheck(Slow):
    def check(self, command):
        assert not self.is_in_use


class Lazy(Total):
    def snapshot(self):
        return (b"%d" % self.total for _ in range(1))

    canonical_lines = snapshot


class Mapped(Total):
    def snapshot(self):
        return map(b"".join, map(Total.snapshot, [self]))


class OwnList(Total):
    def __init__(self, total=0):
        super().__init__(total)
        self.lines = []

    def apply(self, index, command):
        super().apply(index, command)
        self.lines[:] = super().snapshot()

    def snapshot(self):
        return self.lines


def slow_cluster(machine=Slow, nodes_count=3, lines_count=200, **options):
    cluster = cluster_of(machine, nodes_count, **options)
    for member in cluster.members.values():
        member.service.state_machine.clock = cluster.clock
        member.service.state_machine.lines_count = lines_count
    return cluster


def lines_of(backup):
    return b"".join(backup.value.parts).splitlines()[1:-1]


@pytest.mark.parametrize("machine", [Lazy, Mapped, OwnList])
def test_a_restart_applies_no_command_twice(machine, caplog):
    cluster = cluster_of(machine, snapshot_policy=SnapshotPolicy(entries_count=10))
    node = cluster.the_leader()
    delay_background(node)
    count_up(cluster, 15)
    cluster.run(5.0)
    assert node.service.status().snapshot_index > 0
    node.crash()
    node.start(state_machine=machine())
    cluster.settle()
    assert 15 == node.service.state_machine.total
    assert [] == caplog.messages


# --- methods with yield ------------------------------------------------------------------------------


@pytest.mark.parametrize("machine", [Slow, SlowWithCheck])
@pytest.mark.parametrize(("node", "method"), [("node0", "propose"), ("node0", "submit"), ("node1", "submit")])
def test_commands_wait_in_order_without_an_election(machine, node, method, caplog):
    cluster = slow_cluster(machine)
    leader = cluster.the_leader().service
    term = leader.term
    backup = Outcome(leader.backup())
    assert not backup.is_over
    writes = [Outcome(getattr(cluster.members[node].service, method)(b"1")) for _ in range(20)]
    cluster.run(3.0)
    assert [b"0"] * 200 == lines_of(backup)
    assert list(range(1, 21)) == [write.value.result for write in writes]
    assert term == leader.term
    assert [] == caplog.messages


@pytest.mark.parametrize("level", ReadLevel)
@pytest.mark.parametrize("node", ["node0", "node1"])
def test_a_read_waits_for_the_last_line(level, node):
    cluster = slow_cluster()
    service = cluster.members[node].service
    service.backup()
    assert False is cluster.wait_for(service.confirm_read(level).addCallback(lambda _: service.state_machine.is_in_use)).value


def test_a_second_capture_waits_and_has_the_state_of_its_index():
    cluster = slow_cluster()
    service = cluster.the_leader().service
    backups = [Outcome(service.backup()) for _ in range(2)]
    assert 1 == cluster.wait_for(service.submit(b"1")).value.result
    assert [[b"0"] * 200] * 2 == list(map(lines_of, backups))


def test_a_capture_interrupts_a_batch_of_entries():
    cluster = slow_cluster(nodes_count=1)
    service = cluster.the_leader().service
    backups = []
    service.propose(b"1").addCallback(lambda _: backups.append(Outcome(service.backup())))
    assert 2 == cluster.wait_for(service.propose(b"1")).value.result
    assert [b"1"] * 200 == lines_of(backups[0])


def test_slow_comparisons_raise_no_alarm():
    cluster = slow_cluster(nodes_count=2, lines_count=30, background_checks=BackgroundChecks(check_interval_seconds=0.5))
    service = cluster.the_leader().service
    for _ in range(30):
        count_up(cluster, 1)
        cluster.run(0.1)
    assert service._runtime.corruption_check.compared_count > 0
    assert () == service.alarms.active


def test_a_command_that_times_out_before_its_check_is_never_applied(caplog):
    cluster = slow_cluster(SlowWithCheck, 1, lines_count=1100)
    service = cluster.the_leader().service
    service.backup()
    assert isinstance(cluster.wait_for(service.submit(b"1")).error, ProposalDropped)
    cluster.run(3.0)
    assert 0 == service.state_machine.total
    assert "commands and reads waited 11 s for `snapshot`" in caplog.text


def test_a_cancelled_backup_lets_commands_continue():
    cluster = slow_cluster()
    service = cluster.the_leader().service
    backup = Outcome(service.backup())
    backup.deferred.cancel()
    assert isinstance(backup.error, CancelledError)
    assert 1 == cluster.wait_for(service.submit(b"1"), within_seconds=0.5).value.result


def test_a_stopping_node_ends_all_that_waits():
    cluster = slow_cluster(SlowWithCheck, 1)
    service = cluster.the_leader().service
    waiting = [Outcome(service.backup()), Outcome(service.backup()), Outcome(service.submit(b"1"))]
    cluster.stop()
    assert [ReadFailed, ReadFailed, ProposalDropped] == [type(each.error) for each in waiting]


# --- other iterators ---------------------------------------------------------------------------------


def test_commands_do_not_wait_for_the_download_of_a_backup_or_for_the_thread_of_snapshots():
    cluster = cluster_of(Lazy)
    cluster.the_leader().background.hang()
    service = cluster.the_leader().service
    backup = Outcome(service.backup())
    cluster.wait_for(service.submit(b"1"), within_seconds=0.1)
    assert [b"0"] == lines_of(backup)


def test_commands_wait_three_seconds_for_a_huge_copy(caplog):
    class HugeCopy(Total):
        def snapshot(self):
            return map(encode, [self.total] * 500)

    def encode(number):
        cluster.clock.rightNow += LINE_SECONDS
        return b"%d" % number

    cluster = cluster_of(HugeCopy)
    service = cluster.the_leader().service
    for total in (b"0", b"1"):
        began_at = cluster.clock.seconds()
        backup = Outcome(service.backup())
        applied_at = cluster.wait_for(service.submit(b"1").addCallback(lambda _: cluster.clock.seconds())).value
        assert 3.0 <= applied_at - began_at < 3.1
        cluster.run(0.1)
        assert [total] * 500 == lines_of(backup)
    assert 1 == caplog.text.count("a copy that includes each value that `apply` changes")


def test_waiting_entries_do_not_make_a_node_behind():
    cluster = cluster_of(Lazy, 3)
    follower = cluster.followers()[0]
    follower.transfers.hang()
    follower.service.backup()
    count_up(cluster, 30)
    cluster.run(0.5)
    assert 30 == follower.service.counts().unapplied_count
    assert not follower.service._runtime.node.state.is_behind


def test_commands_do_not_wait_for_a_comparison():
    cluster = cluster_of(Lazy, 2, background_checks=BackgroundChecks(check_interval_seconds=0.5))
    cluster.the_leader().background.hang()
    cluster.run(1.0)
    assert None is cluster.wait_for(cluster.the_leader().service.submit(b"1"), within_seconds=0.1).error
