"""Messages that take long: their parts are contact, and nothing large is repeated meanwhile."""

from hraft.raft.types import PROBE_BYTES, AppendEntries, Role
from tests.support.isolated_raft_node import SETTINGS, IsolatedRaftNode, Sent, accepted, heartbeat, of_kind

LONG_TICKS = 3 * SETTINGS.election_timeout_ticks


def receive_slowly(solo: IsolatedRaftNode, sender: str) -> list[Sent]:
    """Let a part of a message arrive with each tick, for several election timeouts."""
    sent: list[Sent] = []
    for _ in range(LONG_TICKS):
        sent += solo.tick()
        sent += solo.act(lambda: solo.node.message_arriving(sender))
    return sent


def test_a_follower_responds_while_a_message_of_its_leader_arrives() -> None:
    """The responses acknowledge no entry and no read."""
    solo = IsolatedRaftNode()
    solo.hear("n2", heartbeat(2, read_round=7))
    sent = receive_slowly(solo, "n2")
    assert [("n2", accepted(2, 0, last=1))] * (LONG_TICKS // (SETTINGS.heartbeat_interval_ticks + 1)) == sent


def test_a_message_of_another_node_delays_no_election() -> None:
    solo = IsolatedRaftNode()
    solo.hear("n2", heartbeat(2))
    receive_slowly(solo, "n3")
    assert Role.PRE_CANDIDATE is solo.node.role


def test_a_follower_that_its_leader_has_contradicted_stays_silent() -> None:
    """Otherwise it would count for check quorum (D25)."""
    solo = IsolatedRaftNode()
    solo.hear("n2", heartbeat(2))
    solo.node.check_read_index(read_index=0, commit_index=1)
    assert [] == receive_slowly(solo, "n2")


def test_a_leader_stays_while_a_message_of_a_follower_arrives_but_confirms_no_read() -> None:
    solo = IsolatedRaftNode()
    solo.reign()
    solo.act(lambda: solo.node.read_index(1))
    receive_slowly(solo, "n2")
    assert Role.LEADER is solo.node.role
    assert [] == solo.reads


def test_large_entries_wait_until_a_probe_has_succeeded() -> None:
    solo = IsolatedRaftNode()
    solo.lead()
    solo.propose(b'"%b"' % (b"x" * PROBE_BYTES))
    probes = of_kind(solo.tick(2 * SETTINGS.heartbeat_interval_ticks), AppendEntries, "n2")
    assert [(), ()] == [probe.entries for probe in probes]
    sent = of_kind(solo.hear("n2", accepted(solo.term, 1)), AppendEntries, "n2")
    assert [2, 3] == [entry.index for message in sent for entry in message.entries]
