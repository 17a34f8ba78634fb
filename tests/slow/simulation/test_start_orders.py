"""After a restore or a recovery on any nodes, one cluster serves. tests/long has more cases, and this file a sample."""

from types import SimpleNamespace

import pytest
from twisted.internet.testing import AccumulatingProtocol

from hraft.errors import DirectoryUnusable
from tests.support.machines import Network, Process
from tests.support.start_orders import PATIENCE_SECONDS, Case, host_of, judge, options_of, prepare, write_old_cluster

CASES = [
    Case("RRR", (0, 1, 2)),
    Case("RRR", (2, 0, 1), 0.002),
    Case("RRR", (1, 2, 0), 1.5),
    Case("RRR", (0, 1, 2), sides="abc"),
    Case("VVV", (1, 0, 2), 1.5, sides="abb"),
    Case("RR-", (2, 1, 0), sides="abb"),
    Case("RRo", (2, 1, 0), 1.5),
    Case("Voo", (0, 1, 2), 1.5),
    Case("R--", (1, 2, 0), 1.5),
    Case("RRR", (2, 1, 0), 1.5, joins="first"),
    Case("RRR", (0, 1, 2), sides="abc", joins="first"),
    Case("RCC", (2, 1, 0), sides="abc"),
]


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return write_old_cluster(tmp_path_factory.mktemp("old"), 3)


@pytest.mark.scenario("M23")
@pytest.mark.parametrize("case", CASES, ids=str)
def test_one_cluster_serves(case, old, tmp_path):
    judge(case, old, tmp_path)


@pytest.fixture
def network():
    with Network("rules") as made:
        yield made


@pytest.fixture
def start(network, old, tmp_path):
    """Start a node with its usual command line, or with other options. `letter` fills a new directory."""

    def start(number, letter=None, options=None):
        directory = tmp_path / str(number)
        prepare(old, directory, number, letter)
        return network.start(host_of(number), directory, *(options_of(number, 3) if options is None else options))

    return start


def cut(network, one, other):
    network.cuts |= {(host_of(one), host_of(other)), (host_of(other), host_of(one))}


def join(*numbers):
    return ["--join", ",".join(f"{host_of(number)}:11000" for number in numbers)]


def test_the_documented_restore_serves_without_delay(network, start):
    node = start(0, "R")
    network.run(0.05)
    assert len(network.writing_clusters(0.05)) == 1
    assert node.service.is_started


def test_machines_that_are_turned_off_delay_a_restore_by_one_timeout(network, start):
    cut(network, 0, 1)
    node = start(0, "R")
    network.run(3.1)
    assert node.service.is_started


@pytest.mark.parametrize("used", [0, 1])
def test_the_cluster_that_clients_have_used_goes_on(network, start, used):
    cut(network, 0, 1)
    nodes = [start(0, "R"), start(1, "R")]
    network.run(4.0)
    network.send(host_of(used), "PUT", "/v1/kv/a")
    network.run(1.0)
    network.cuts.clear()
    network.run(PATIENCE_SECONDS)
    assert [node.is_running for node in nodes] == [used == 0, used == 1]
    assert "keep the directory" in nodes[1 - used].last_words


@pytest.mark.parametrize("used", [0, 1])
@pytest.mark.parametrize("pause_seconds", [0.0, 2.0])
def test_the_writes_of_a_node_count_after_its_restart(network, start, used, pause_seconds):
    node = start(used, "R")
    network.run(1.0)
    for _ in range(5):
        network.writing_clusters(0.1)
    node.kill()
    untouched = start(1 - used, "R")
    network.run(pause_seconds)
    node = start(used)
    network.run(PATIENCE_SECONDS)
    assert (node.is_running, untouched.is_running) == (True, False)
    assert len(network.writing_clusters(0.1)) == 1


def test_a_node_that_has_given_way_does_not_serve_while_the_other_is_down(network, start):
    """After a power cut, it could otherwise replace the cluster that has all later writes."""
    winner = start(0, "R")
    network.run(1.0)
    start(1, "R")
    network.run(1.0)
    winner.kill()
    with pytest.raises(DirectoryUnusable, match="has given way"):
        start(1)

    for options in ([], None):  # To omit --join once is the operator's decision for this data.
        node = start(1, options=options)
        network.run(1.0)
        assert len(network.writing_clusters(0.1)) == 1
        node.kill()


def test_a_restored_node_starts_when_the_old_cluster_was_stopped_too_late(network, start):
    old_nodes = [start(1, "o"), start(2, "o")]
    network.run(2.0)
    restored = start(0, "R")
    network.run(1.0)
    assert "only one may serve" in restored.last_words
    for node in old_nodes:
        node.kill()
    start(0)
    network.run(0.1)
    assert len(network.writing_clusters(0.1)) == 1


def test_a_node_that_forgot_join_stops_when_the_address_responds(network, start):
    start(0, options=[]).kill()
    node = start(0, options=join(1))
    network.run(60.0)
    start(1, options=[])
    network.run(PATIENCE_SECONDS)
    assert "omit --join" in node.last_words


@pytest.mark.parametrize("larger", [0, 1])
def test_the_larger_of_two_clusters_with_several_voters_serves(network, start, larger):
    founders = [0, 1, 0, 1, larger]
    for number, founder in enumerate(founders):
        cut(network, number, 1 - founder)
        start(number, "R" if number == founder else "-", join(founder, 1 - founder))
    network.run(8.0)
    assert len(network.writing_clusters(0.1)) == 2
    network.cuts.clear()
    network.run(PATIENCE_SECONDS)
    assert len(network.writing_clusters(0.1)) == 1
    assert network.processes[host_of(larger)].is_running


@pytest.mark.parametrize("seed", range(3))
def test_a_restored_cluster_outlasts_an_old_one_of_the_same_size(old, tmp_path, seed):
    """The new members are on other machines, and the old majority boots again."""
    with Network(str(seed)) as network:
        for numbers, letters in (((0, 3, 4), "R--"), ((1, 2), "oo")):
            for number, letter in zip(numbers, letters, strict=True):
                prepare(old, tmp_path / str(number), number, letter)
                network.start(host_of(number), tmp_path / str(number), *join(0, 1, 2))
            network.run(5.0)
        assert len(network.writing_clusters(0.1)) == 1
        assert [network.processes[host_of(number)].is_running for number in (0, 3, 4)] == [True] * 3


def test_the_next_leader_gives_way_although_its_rival_saw_only_the_last_one(network, start):
    founders = [0, 1, 0, 0, 1, 1, 1]
    for number, founder in enumerate(founders):
        cut(network, number, 1 - founder)
        start(number, "R" if number == founder else "-", join(founder, 1 - founder))
    network.run(8.0)
    network.cuts.clear()
    network.run(PATIENCE_SECONDS)
    assert len(network.writing_clusters(0.1)) == 1


@pytest.mark.parametrize("is_related", [True, False])
def test_a_larger_cluster_at_an_outdated_address_stops_no_cluster_of_several_voters(network, start, is_related):
    """The related cluster does not have this one in its --join. The unrelated one has."""
    cut(network, 0, 2)
    start(2, "R" if is_related else "-", []).kill()
    nodes = [start(0, "R", join(2)), start(1, options=join(0)), start(2, options=[] if is_related else join(0))]
    nodes += [start(3, options=join(2)), start(4, options=join(2))]
    network.run(8.0)
    network.cuts.remove((host_of(2), host_of(0)))
    network.run(5.0)
    network.cuts.clear()
    network.run(PATIENCE_SECONDS)
    assert [len(node.service.node.status().configuration.voters) for node in nodes] == [2, 2, 3, 3, 3]
    assert [node.is_running for node in nodes] == [True] * 5


@pytest.mark.parametrize("number", [0, 2])
def test_the_last_member_does_not_stop_when_an_outdated_address_is_used_again(network, start, tmp_path, number):
    first, last = start(0, options=[]), start(1, options=join(0))
    network.run(3.0)
    last.kill()
    last = start(1, options=join(number))
    network.run(3.0)
    network.send(host_of(0), "DELETE", f"/v1/cluster/members/{host_of(0)}:12000")
    network.run(3.0)
    assert list(last.service.node.status().configuration.voters) == [f"{host_of(1)}:12000"]
    first.kill()
    network.run(3.0)
    network.start(host_of(number), tmp_path / "other")
    network.run(PATIENCE_SECONDS)
    assert last.is_running


def test_a_replica_at_join_shows_that_a_sole_voter_is_in_the_right_cluster(network, start):
    start(0, options=[]).kill()
    voter = start(0, options=join(1, 2))
    start(1, options=["--learner", *join(0)])
    network.run(5.0)
    start(2, options=[])
    network.run(PATIENCE_SECONDS)
    assert voter.is_running


def test_a_node_that_forgot_join_stops_even_if_the_other_cluster_has_no_leader(network, start):
    start(0, options=[]).kill()
    start(1, "o")
    node = start(0, options=join(1))
    network.run(1.0)
    assert "omit --join" in node.last_words


@pytest.mark.parametrize("blind", [0, 1])
def test_a_node_waits_for_a_rival_that_cannot_reach_it(network, start, blind):
    network.cuts.add((host_of(blind), host_of(1 - blind)))
    nodes = [start(0, "R"), start(1, "R")]
    writers = set().union(*(network.writing_clusters(0.5) for _ in range(12)))
    assert len(writers) == 1
    assert nodes[blind].is_running


def listen(network, number, response=b""):
    """Let another program answer at the HTTP address of a host. Return a list that gets its connections."""
    connections = []

    class Responder(AccumulatingProtocol):
        def dataReceived(self, data):
            super().dataReceived(data)
            self.transport.write(response)

    def accept(address):
        connections.append(Responder())
        return connections[-1]

    program = network.processes[host_of(number)] = Process(network, host_of(number))
    program.factories[11000] = SimpleNamespace(buildProtocol=accept)
    return connections


def test_a_node_gives_way_at_once_to_a_cluster_of_an_earlier_release(network, start):
    node = start(0, "R")
    network.run(1.0)
    listen(network, 1, b"HTTP/1.1 200 OK\r\nX-Hraft-Cluster: other\r\nContent-Length: 2\r\n\r\n{}")
    network.run(1.1)
    assert "belongs to another cluster" in node.last_words


def test_an_address_that_is_asked_again_and_again_gets_no_credentials(network, start, tmp_path):
    (tmp_path / "token").write_text("ada:secret")
    (tmp_path / "token").chmod(0o600)
    start(0, "R", [*join(1), "--join-auth", str(tmp_path / "token")])
    network.run(1.0)
    connections = listen(network, 1)
    network.run(PATIENCE_SECONDS)
    assert len(connections) > 1
    assert {(each.data.startswith(b"GET "), b"authorization" in each.data.lower()) for each in connections} == {(True, False)}
