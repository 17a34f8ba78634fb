"""`GET /key` never returns an old value. The nodes are real services on a simulated network."""

import pytest

from hraft.raft.types import Role
from tests.support.machines import Network
from tests.support.start_orders import PATIENCE_SECONDS, host_of, options_of

pytestmark = pytest.mark.integration

HOSTS = [host_of(number) for number in range(3)]


@pytest.fixture
def network(tmp_path):
    with Network("plain reads") as made:
        for number, host in enumerate(HOSTS):
            made.start(host, tmp_path / host, *options_of(number, 3))
        made.run(2 * PATIENCE_SECONDS)
        yield made


def leader_and_followers(network):
    return sorted(HOSTS, key=lambda host: network.processes[host].service.node.status().role is not Role.LEADER)


def cut(network, one, other):
    network.cuts |= {(one, other), (other, one)}


def count(network, host, seconds=0.1):
    client = network.send(host, "POST", "/v1/increment/visits")
    network.run(seconds)
    assert client.data.startswith(b"HTTP/1.1 200")


def read_repeatedly(network, host, path):
    """Send a read every 50 ms for ten seconds, and return the distinct bodies or error statuses of the responses."""
    clients = []
    for _ in range(200):
        clients.append(network.send(host, "GET", path))
        network.run(0.05)
    network.run(PATIENCE_SECONDS)
    responses = [client.data for client in clients]
    return {data.partition(b"\r\n\r\n")[2] if data.startswith(b"HTTP/1.1 200") else data[9:12] for data in responses}


@pytest.mark.parametrize("place", [0, 1], ids=["leader", "follower"])
def test_a_node_that_is_cut_off_refuses_to_read(network, place):
    hosts = leader_and_followers(network)
    count(network, hosts[0])
    alone = hosts.pop(place)
    for host in hosts:
        cut(network, alone, host)
    network.run(PATIENCE_SECONDS)
    count(network, hosts[0])
    assert {b"503"} == read_repeatedly(network, alone, "/key/visits")
    assert {b'{"visits":"1"}'} == read_repeatedly(network, alone, "/key/visits?level=stale")


def test_a_node_that_has_missed_a_write_does_not_read_during_the_election(network):
    leader, behind, _ = leader_and_followers(network)
    count(network, leader)
    cut(network, leader, behind)
    count(network, leader)
    network.processes[leader].kill()
    assert {b'{"visits":"2"}'} == read_repeatedly(network, behind, "/key/visits")
