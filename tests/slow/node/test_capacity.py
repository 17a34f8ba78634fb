"""The slow tests that belong to tests/node/test_capacity.py."""

from __future__ import annotations

import msgspec
import pytest

from hraft.errors import DiskFull, QuotaExceeded
from hraft.node.health import QUOTA_EXCEEDED
from hraft.peers.interface import ShareView
from tests.node.capacity_cases import ACCEPTED, VALUE, Disks, Quotas, errors_of
from tests.support.node_clusters import delete_command, set_command


@pytest.mark.scenario("O16")
@pytest.mark.parametrize("full", [("node0", "node1"), ("node1", "node2"), ("node0", "node1", "node2")])
def test_a_majority_of_full_disks_stops_writes_but_not_deletes(full):
    """Also if another voter has room, and could lead. Room on one more disk is enough."""
    cluster = Disks()
    cluster.fill(*full)
    assert ({DiskFull}, ACCEPTED) == (errors_of(cluster), errors_of(cluster, delete_command("a")))
    cluster.fill(full[0])
    assert errors_of(cluster) == ACCEPTED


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


def test_a_full_store_accepts_what_does_not_make_it_grow():
    """At every node. The nodes stay ready, and after a delete the alarm ends by itself."""
    cluster = Quotas(5, 5, 5)
    assert cluster.fill() == 5
    assert {QuotaExceeded} == errors_of(cluster) == errors_of(cluster, set_command("k0", VALUE + "x"))
    assert errors_of(cluster, set_command("k0", VALUE)) == ACCEPTED
    cluster.run(10.0)
    assert [[QUOTA_EXCEEDED]] * 3 == cluster.own_alarms()
    assert all(check.is_ok for member in cluster.running() for check in member.service.readiness())
    assert ACCEPTED == errors_of(cluster, delete_command("k0")) == errors_of(cluster)
    assert [[QUOTA_EXCEEDED]] * 3 == cluster.own_alarms(), "not a new alarm for each key"
    cluster.run(5.0)
    assert [()] * 3 == [member.service.alarms.active for member in cluster.running()]
