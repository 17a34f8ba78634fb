"""Simulated clusters whose log was written at an earlier feature level."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.node_clusters import Cluster
from tests.support.upgrades import writing_at_level


@contextmanager
def stored_cluster(level: int) -> Iterator[Cluster]:
    """Yield three members that write at `level`. They are all stopped after the block, and start as the present version."""
    with writing_at_level(level):
        cluster = Cluster().bootstrap(3)
        yield cluster
        cluster.settle()
        assert {level} == levels(cluster)
        for member in cluster.running():
            member.crash()


def levels(cluster: Cluster) -> set[int]:
    return {member.service.feature_level for member in cluster.running()}
