"""A small state machine of an application, and clusters that run such state machines."""

import json
from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from tests.support.node_clusters import Cluster, Member


class Total:
    """Adds up the numbers that it receives as commands."""

    def __init__(self, total: int = 0) -> None:
        self.total = total

    def apply(self, index: int, command: bytes) -> None:
        self.total += json.loads(command)

    def snapshot(self) -> Iterable[bytes]:
        return [b"%d" % self.total]

    def restored(self, lines: Iterable[bytes]) -> Total:
        return type(self)(*map(int, lines))


def cluster_of(machine: Callable[[], Any], nodes_count: int = 1, **options: Any) -> Cluster:
    cluster = Cluster(encode_result=msgspec.json.encode, decode_result=msgspec.json.decode, **options)
    cluster.member("node0").start(state_machine=machine(), bootstrap=True)
    cluster.elect()
    for _ in range(1, nodes_count):
        add_member(cluster, machine())
    cluster.settle()
    return cluster


def add_member(cluster: Cluster, state_machine: Any) -> None:
    member = cluster.member(f"node{len(cluster.members)}")
    member.start(state_machine=state_machine)
    cluster.wait_for(cluster.join(member).deferred)


def count_up(cluster: Cluster, count: int) -> None:
    for _ in range(count):
        cluster.wait_for(cluster.the_leader().service.propose(b"1"))


def delay_background(member: Member) -> None:
    member.background._delay_seconds = 0.3
