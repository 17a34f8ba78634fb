"""The leader accepts a write only while a majority of the voters has room."""

from __future__ import annotations

import msgspec
import pytest
from clusters import Cluster, delete_command, set_command

from hraft.errors import DiskFull
from hraft.kv.commands import frees_room
from hraft.node.health import DISK_FULL
from hraft.node.interface import Precautions
from hraft.peers.interface import MemberChange, ShareView
from hraft.storage.files import DiskUse


class Disks(Cluster):
    """Voters whose disks are full while their names are in `full`. node0 leads."""

    def __init__(self, voters_count=3):
        super().__init__()
        self.full = set()
        self.bootstrap(voters_count)

    def member(self, node_id):
        def disk_use():
            return DiskUse(1 if node_id in self.full else 1000)

        return super().member(node_id, precautions=Precautions(disk_reserve_bytes=100, disk_use=disk_use, frees_room=frees_room))

    def fill(self, *names):
        self.full = set(names)
        self.run(3.0)


def errors_of(cluster, command=None):
    """Return the type of the error at each running node."""
    command = command or set_command("a", "1")
    return {type(cluster.wait_for(member.service.submit(command)).error) for member in cluster.running()}


ACCEPTED = {type(None)}


@pytest.mark.scenario("O16")
@pytest.mark.parametrize("full", [("node0", "node1"), ("node1", "node2"), ("node0", "node1", "node2")])
def test_a_majority_of_full_disks_stops_writes_but_not_deletes(full):
    """Also if another voter has room, and could lead. Room on one more disk is enough."""
    cluster = Disks()
    cluster.fill(*full)
    assert ({DiskFull}, ACCEPTED) == (errors_of(cluster), errors_of(cluster, delete_command("a")))
    cluster.fill(full[0])
    assert errors_of(cluster) == ACCEPTED


@pytest.mark.parametrize("full", [("node0", "node1"), ("node3", "node4")])
def test_a_minority_of_full_disks_does_not_stop_writes(full):
    """A full leader transfers the leadership."""
    cluster = Disks(5)
    cluster.fill(*full)
    assert errors_of(cluster) == ACCEPTED


def test_a_full_leader_stays_if_no_other_could_accept_writes():
    """The other may be of an earlier release, which would fill the disks of the majority."""
    cluster = Disks()
    cluster.fill("node1")
    cluster.fill("node0", "node1")
    assert cluster.the_leader().node_id == "node0"


@pytest.mark.parametrize("way_out", ["start", "room"])
def test_one_voter_down_and_one_full(way_out):
    """Each write would need the reserve of the full one. The error names both."""
    cluster = Disks()
    cluster.members["node2"].crash()
    cluster.fill("node1")
    assert "node2 does not respond; node1 has 0 MiB of free disk space" in str(cluster.write("a", "1").error)
    assert errors_of(cluster, delete_command("a")) == ACCEPTED
    if way_out == "start":
        cluster.members["node2"].start()
        cluster.run(1.0)
    else:
        cluster.fill()
    assert errors_of(cluster) == ACCEPTED


def test_a_full_voter_that_is_down_does_not_stop_writes():
    """Its last report is still listed."""
    cluster = Disks()
    cluster.fill("node1")
    cluster.members["node1"].crash()
    cluster.run(3.0)
    assert errors_of(cluster) == ACCEPTED


def test_a_full_learner_does_not_count():
    """Commits do not need it."""
    cluster = Disks(1)
    cluster.member("node1").start()
    cluster.wait_for(cluster.the_leader().service.join("node1", "node1:12000", True, learner=True))
    cluster.fill("node1")
    assert [DISK_FULL] == [alarm.kind for alarm in cluster.the_leader().service.alarms.active]
    assert errors_of(cluster) == ACCEPTED


def test_a_new_leader_receives_the_reports_at_once():
    """It does not wait for their next repetition."""
    cluster = Disks(5)
    cluster.fill("node2", "node3", "node4")
    cluster.wait_for(cluster.the_leader().service.change_member(MemberChange.TRANSFER, "node1"))
    cluster.run(0.1)
    assert ("node1", {DiskFull}) == (cluster.the_leader().node_id, errors_of(cluster))


@pytest.mark.parametrize("alarms", [None, b"no JSON", b'{"of_a_later_release":{"members":[],"detail":""}}'])
def test_reports_of_other_releases(alarms):
    """Their full disks count, and they receive those of the others in the field that they read."""
    cluster = Disks()
    leader = cluster.the_leader().service
    for sender in ("node1", "node2"):
        view = cluster.wait_for(leader._request(sender, ShareView("no room", alarms))).value
    assert {"node1": "no room", "node2": "no room"} == msgspec.json.decode(view.document)["full_disks"]
    cluster.run(15.0)
    assert errors_of(cluster) == {DiskFull}
    leader._request("node1", ShareView(""))
    cluster.run(0.1)
    assert errors_of(cluster) == ACCEPTED
