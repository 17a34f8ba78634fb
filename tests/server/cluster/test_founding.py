"""A node on a network creates a cluster only with the file `new-cluster`, because a lost directory looks like a first start."""

import errno
import shutil

import pytest

from hraft import parse_options
from hraft.errors import DirectoryUnusable, HraftError
from hraft.server.cluster.choice import check_founding
from hraft.storage.directory import DataDirectory
from hraft.storage.files import LocalFileSystem
from tests.support.machines import Network
from tests.support.start_orders import PATIENCE_SECONDS, host_of


@pytest.fixture
def network():
    with Network("founding") as made:
        yield made


@pytest.mark.parametrize(
    ("options", "is_refused"),
    [
        ("", False),
        ("--haddr :11000 --raddr :12000", False),
        ("--haddr [::1]:11000 --raddr 127.0.0.2:12000", False),
        ("--haddr 10.0.0.1:0 --raddr 10.0.0.1:0", False),
        ("--advertise n0 --join n1:11000", False),
        ("--advertise n0", True),
        ("--raddr 10.0.0.1:12000", True),
        ("--haddr 10.0.0.1:11000", True),
        ("--haddr-adv store.example:443 --cert node.pem --key node-key.pem", True),
    ],
)
def test_only_a_node_that_others_may_expect_at_its_address_needs_the_file(tmp_path, options, is_refused):
    settings, directory = parse_options([*options.split(), str(tmp_path)]), DataDirectory(str(tmp_path))
    if is_refused:
        with pytest.raises(HraftError, match="new-cluster"):
            check_founding(settings, directory)
        (tmp_path / "new-cluster").touch()
    check_founding(settings, directory)


@pytest.mark.slow
def test_the_permission_lasts_for_restarts_but_not_for_the_loss_of_the_data(network, tmp_path):
    directory = tmp_path / "node"
    network.start(host_of(0), directory).kill()
    assert not (directory / "new-cluster").exists()

    restarted = network.start(host_of(0), directory, may_found=False)
    network.run(PATIENCE_SECONDS)
    assert 1 == len(network.writing_clusters(1))
    restarted.kill()

    shutil.rmtree(directory)
    for _ in range(2):
        with pytest.raises(HraftError, match="new-cluster"):
            network.start(host_of(0), directory, may_found=False)


def test_a_permission_that_cannot_be_deleted_is_refused(network, tmp_path, monkeypatch):
    def remove_mounted_file(self, path):
        raise OSError(errno.EBUSY, "Device or resource busy")

    monkeypatch.setattr(LocalFileSystem, "remove", remove_mounted_file)
    with pytest.raises(DirectoryUnusable, match=r"cannot delete .*new-cluster"):
        network.start(host_of(0), tmp_path)
