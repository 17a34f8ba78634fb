"""Exchanges the status of all members between the leader and its followers, for the dashboard and for alarms.

A follower sends a request while a client watches it, and while it has an alarm, so that the leader can list it and count the full
disks. Received data expires after some seconds.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

import msgspec

from hraft.member_names import name_of
from hraft.node.environment import Environment
from hraft.node.health import ADVICE, DATA_LOST, DISK_FULL, FOREIGN_MEMBER, SPLIT_BRAIN, USERS_MISSING, Alarm, Alarms
from hraft.peers.interface import ClusterView, ShareView
from hraft.raft.node import RaftNode
from hraft.raft.types import Configuration, NodeStatus, Role

#: How long the member status that was received from the leader is used.
VIEW_FRESH_SECONDS = 3.0
#: How often a node exchanges alarms with the leader.
VIEW_REPEAT_SECONDS = 1.0
#: How long the alarm of another member is listed without a new report. hraft 0.2 reports every ten seconds.
REPORT_SECONDS = 30.0
#: A member that seems to have lost entries for this time has. Before, a delayed response may be the reason.
DATA_LOST_SECONDS = 5.0
#: Length of the reason that is part of this report.
VIEW_REASON_CHARACTERS = 300
#: The other kinds concern the whole cluster, and each member raises them itself. So do alarms about differing hashes.
_REPORTED_KINDS: Final = tuple(kind for kind in ADVICE if kind not in (USERS_MISSING, FOREIGN_MEMBER, SPLIT_BRAIN))


class MemberStatus(msgspec.Struct, frozen=True):
    """The last entry that a member has persisted, how many entries it lacks, and how long it has not responded.

    The first two are None until it has answered the present leader.
    """

    match_index: int | None
    lag_entries: int | None
    silent_seconds: float


class _Report(msgspec.Struct, frozen=True):
    """An alarm as other members receive it."""

    members: tuple[str, ...]
    detail: str


class _Document(msgspec.Struct, frozen=True):
    """The response of the leader. `alarms` are by member and kind. Earlier releases only have the reasons in `full_disks`."""

    members: dict[str, MemberStatus]
    full_disks: dict[str, str]
    alarms: dict[str, dict[str, _Report]] = {}


_documents = msgspec.json.Decoder(_Document)
_report_decoder = msgspec.json.Decoder(dict[str, _Report])


def _reports(alarms: Iterable[Alarm]) -> dict[str, _Report]:
    """Return the alarms that other members receive, by kind."""
    reported = (alarm for alarm in alarms if alarm.kind in _REPORTED_KINDS and not alarm.hashes)
    return {alarm.kind: _Report(alarm.members, alarm.detail[:VIEW_REASON_CHARACTERS]) for alarm in reported}


class StatusExchange:
    """Answers requests while this node leads, and sends them while it follows."""

    def __init__(self, environment: Environment, node: RaftNode, alarms: Alarms) -> None:
        self._clock = environment.clock
        self._transport = environment.transport
        self._tick_seconds = environment.timing.tick_seconds
        self._node = node
        self._alarms = alarms
        self._is_requesting = False
        #: Whether the leader may list an alarm of this node. The term and the kinds of the last report, and when to repeat it.
        self._has_reported = False
        self._last_sent: tuple[int, tuple[str, ...]] = (0, ())
        self._due_seconds = 0.0
        #: The last response, the term of its leader, and when it arrived.
        self._members: Mapping[str, MemberStatus] = {}
        self._members_term = 0
        self._received_seconds = 0.0
        #: When each member that seems to have lost entries was first seen to.
        self._lost_since: dict[str, float] = {}

    def members(self) -> Mapping[str, MemberStatus]:
        """Return the status of each member by id. On a follower, this is the last response, or empty if that is too old."""
        if self._node.role is Role.LEADER:
            return member_statuses(self._node.status(), self._tick_seconds)
        is_old = self._clock.seconds() - self._received_seconds > VIEW_FRESH_SECONDS
        return {} if is_old or self._members_term != self._node.current_term else self._members

    def age_seconds(self) -> float:
        """Return how old the result of `members` is."""
        return 0.0 if self._node.role is Role.LEADER else self._clock.seconds() - self._received_seconds

    def request(self) -> None:
        """(follower) Report this node's alarms to the leader, and request the status of all members. One request at a time."""
        leader_id = self._node.known_leader_id
        if self._is_requesting or leader_id is None or self._node.role is Role.LEADER:
            return
        own, term = _reports(self._alarms.own), self._node.current_term
        self._is_requesting, self._last_sent = True, (term, tuple(own))
        self._due_seconds = self._clock.seconds() + VIEW_REPEAT_SECONDS
        question = ShareView(own[DISK_FULL].detail if DISK_FULL in own else "", msgspec.json.encode(own))
        asking = self._transport.call(leader_id, question)
        asking.addCallback(self._received, term, bool(own)).addErrback(lambda _: None).addBoth(self._over)

    def answer(self, sender: str, question: ShareView) -> ClusterView:
        """(leader) Record the alarms of a follower, and return the status of all members."""
        configuration = self._node.configuration
        if configuration.is_member(sender):
            reports: dict[str, _Report] = {}
            with suppress(msgspec.DecodeError):
                reports = _report_decoder.decode(question.alarms or b"{}")
            self._record(sender, reports, question.full_disk)
        alarms = {member: _reports(self._alarms.reported_by(member)) for member in configuration.members}
        alarms[self._node.state.node_id] = _reports(self._alarms.own)
        full = {member: each[DISK_FULL].detail for member, each in alarms.items() if DISK_FULL in each}
        members = dict(self.members())
        if not configuration.feature_level:  # hraft 0.1 knows no None here.
            members = {member: status for member, status in members.items() if status.match_index is not None}
        return ClusterView(msgspec.json.encode(_Document(members, full, alarms)))

    def tick(self) -> None:
        """Exchange alarms while there are any: regularly, and at once after a change or an election. Forget old reports.

        On the leader, raise an alarm if members have lost data.
        """
        now, alarms = self._clock.seconds(), self._alarms
        self._report_lost_data(now)
        # Each leader gets one report in any case: it may list an alarm that has ended with a restart of this node.
        is_listed = self._has_reported or self._members_term != self._node.current_term
        if self._node.role is not Role.LEADER and (is_listed or alarms.active):
            own = _reports(alarms.own)
            is_news = (self._node.current_term, tuple(own)) != self._last_sent
            if (is_listed or own or alarms.of_others) and (is_news or now >= self._due_seconds):
                self._has_reported = self._has_reported or bool(own)
                self.request()
        alarms.forget(self._node.configuration.members, REPORT_SECONDS)

    def _report_lost_data(self, now: float) -> None:
        wiped_peers = self._node.wiped_peers
        if not wiped_peers and not self._lost_since:
            return
        self._lost_since = {peer: self._lost_since.get(peer, now) for peer in wiped_peers}
        lost = tuple(name_of(peer) for peer, since in self._lost_since.items() if now - since >= DATA_LOST_SECONDS)
        if lost:
            detail = f"{', '.join(lost)} lacks entries that it had acknowledged, so it does not count for the quorum"
            self._alarms.activate(Alarm(DATA_LOST, lost, detail))
        else:
            self._alarms.clear(DATA_LOST)

    def _record(self, member: str, reports: Mapping[str, _Report], full_disk: str) -> None:
        """Record the alarms of a member. Earlier releases only report `full_disk`. Kinds of later releases are ignored."""
        if full_disk:
            reports = {DISK_FULL: _Report((member,), full_disk), **reports}
        known = [(kind, reports[kind]) for kind in _REPORTED_KINDS if kind in reports]
        self._alarms.report(member, [Alarm(kind, each.members, each.detail[:VIEW_REASON_CHARACTERS]) for kind, each in known])

    def _received(self, answer: ClusterView, term: int, has_reported: bool) -> None:
        """Store a response. One that cannot be decoded is from a later release, and ignored by the caller."""
        self._has_reported = has_reported
        document = _documents.decode(answer.document)
        self._members, self._members_term, self._received_seconds = document.members, term, self._clock.seconds()
        me = self._node.state.node_id
        for member in self._node.configuration.members:
            if member != me:
                self._record(member, document.alarms.get(member, {}), document.full_disks.get(member, ""))

    def _over(self, _: object) -> None:
        self._is_requesting = False


def member_statuses(status: NodeStatus, tick_seconds: float) -> dict[str, MemberStatus]:
    """(leader) Return the status of all members, this node included. Empty on a follower."""
    if status.role is not Role.LEADER:
        return {}
    last_index = status.last.index
    found = {status.node_id: MemberStatus(status.persisted_index, last_index - status.persisted_index, 0.0)}
    for peer, follower in status.followers.items():
        match_index = follower.match_index if follower.is_match_known else None
        lag_entries = None if match_index is None else max(0, last_index - match_index)
        found[peer] = MemberStatus(match_index, lag_entries, follower.ticks_since_contact * tick_seconds)
    return found


def with_names(status: NodeStatus) -> NodeStatus:
    """Return the status with the names of all members instead of their ids."""
    configuration = status.configuration
    if not any(name_of(member) != member for member in (status.node_id, *configuration.members, *configuration.removed)):
        return status
    voters = {name_of(member): address for member, address in configuration.voters.items()}
    learners = {name_of(member): address for member, address in configuration.learners.items()}
    removed = dict.fromkeys(name_of(member) for member in configuration.removed)
    return msgspec.structs.replace(
        status,
        node_id=name_of(status.node_id),
        leader_id=None if status.leader_id is None else name_of(status.leader_id),
        configuration=Configuration(
            voters=voters,
            learners=learners,
            removed=tuple(name for name in removed if name not in voters and name not in learners),
            replicas=tuple(map(name_of, configuration.replicas)),
            feature_level=configuration.feature_level,
        ),
        followers={name_of(member): follower for member, follower in status.followers.items()},
    )
