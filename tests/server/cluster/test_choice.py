"""The cluster in which a node starts, as far as its data directory decides."""

import pytest

from hraft.server.cluster.choice import ClusterChoice, choose_from_directory
from hraft.storage.directory import DataDirectory, Identity


@pytest.fixture
def directory(tmp_path):
    opened = DataDirectory(str(tmp_path / "data"))
    opened.open(None)
    yield opened
    opened.close()


def test_an_empty_node_with_join_founds_no_cluster(directory):
    assert choose_from_directory(directory, has_join=True) is None
    assert choose_from_directory(None, has_join=True) is None


def test_each_start_in_memory_without_join_founds_another_cluster():
    first = choose_from_directory(None, has_join=False)
    second = choose_from_directory(None, has_join=False)
    assert first.bootstrap
    assert first.cluster_id != second.cluster_id


def test_an_interrupted_founding_is_finished_even_with_join(directory):
    cluster_id = choose_from_directory(directory, has_join=False).cluster_id
    directory.remember(Identity(cluster_id, "n1"))
    assert ClusterChoice(cluster_id, bootstrap=True) == choose_from_directory(directory, has_join=True)


def test_a_stored_cluster_is_never_founded_again(directory):
    directory.remember(Identity("c" * 32, "n1"))
    assert ClusterChoice("c" * 32, bootstrap=False) == choose_from_directory(directory, has_join=False)
