"""Targets for the fields of handshakes and of forwarded reads on which a leader bases its decisions."""

from contextlib import suppress
from itertools import product
from types import SimpleNamespace
from unittest.mock import Mock

import msgspec

from hraft.errors import BadMessage
from hraft.node.members.avoidance import LeadershipAvoidance
from hraft.peers.interface import ForwardReadIndex, PeerIdentity
from hraft.peers.wire import BoxCodec, serialized
from hraft.raft.types import TimeoutNow
from hraft.study.cluster import SETTINGS, voters
from tests.release.fuzz.peer_targets import boxes_in
from tests.release.fuzz.target import Target, expect, same
from tests.support.isolated_raft_node import IsolatedRaftNode, log_of
from tests.support.node_clusters import environment_for

_READ_CODEC = BoxCodec(ForwardReadIndex)
_IDENTITY_CODEC = BoxCodec(PeerIdentity)
_THREE_AND_REPLICA = voters("n1", "n2", "n3").with_learner("n4", "n4:1", is_replica=True)


def _decoded(codec, data):
    """Return the value of each box that the codec accepts."""
    values = []
    for box in boxes_in(data)[0]:
        with suppress(BadMessage):
            values.append(codec.decode(box))
    return values


def _leader(configuration):
    """Return the leader n1, whose followers have all acknowledged its whole log."""
    settings = msgspec.structs.replace(SETTINGS, steady_ticks=4)
    leader = IsolatedRaftNode(log_of(1, 1, 2, configuration=configuration), settings=settings)
    leader.reign()
    return leader


def _forwarded_reads(data: bytes) -> None:
    """Only a voter that forms a majority with the leader, is in its term and has lost no entries gets an answer at once."""
    of_three = _leader(_THREE_AND_REPLICA)
    of_five = _leader(voters("n1", "n2", "n3", "n4", "n5"))
    # This leader has not committed an entry of its term yet.
    just_elected = IsolatedRaftNode(log_of(1, 1, 2))
    just_elected.lead()
    for request in _decoded(_READ_CODEC, data):
        if request.term is None or request.last_log_index is None:
            continue
        for leader, sender in product((of_three, of_five, just_elected), ("n1", "n2", "n4", "stranger")):
            is_majority = leader is of_three and sender == "n2"
            is_current = request.term == leader.term and request.last_log_index >= leader.node.last_index
            expected = leader.node.last_index if is_majority and is_current else None
            same(expected, leader.node.read_index_for(sender, request.term, request.last_log_index), f"the index for {sender}")


def _identities(data: bytes) -> None:
    """A leader with --avoid-leadership hands over if, and only if, a voter has connected without that option."""
    identities = {identity.node_id: identity for identity in _decoded(_IDENTITY_CODEC, data)}
    leader = _leader(_THREE_AND_REPLICA)
    environment = environment_for(avoids_leadership=True, transport=SimpleNamespace(identity_of=identities.get))
    avoidance = LeadershipAvoidance(environment, leader.node, alarms={}, events=Mock())
    sent = []
    for _ in range(SETTINGS.election_timeout_ticks + 2):
        avoidance.tick()
        sent += leader.tick() + leader.all_accept()
    successors = {peer for peer, message in sent if isinstance(message, TimeoutNow)}
    preferred = {peer for peer in ("n2", "n3") if peer in identities and not identities[peer].avoids_leadership}
    expect(successors <= preferred, f"the leader handed over to {successors}, but prefers {preferred}")
    expect(successors or not preferred, f"the leader did not hand over to one of {preferred}")


def _read_samples() -> list[bytes]:
    """The leader is in term 3, and its log ends at index 5."""
    fields = product((None, 2, 3, 4), (None, 0, 4, 5, 2**63 - 1))
    return [serialized(_READ_CODEC.encode(ForwardReadIndex(term, last_log_index))) for term, last_log_index in fields]


def _identity_samples() -> list[bytes]:
    return [
        b"".join(
            serialized(_IDENTITY_CODEC.encode(PeerIdentity("c1", peer, f"{peer}:80", avoids_leadership=avoids)))
            for peer, avoids in zip(("n2", "n3", "n4"), options, strict=True)
        )
        for options in product((None, False, True), repeat=3)
    ]


TARGETS = (
    Target("forwarded-reads", "requests for a read index, to leaders of three and five voters", _forwarded_reads, _read_samples),
    Target("identities", "handshakes of peers, to a leader that avoids leadership", _identities, _identity_samples),
)
