"""Split brain with whole nodes on a simulated network: some cases of the test oracle, and each rule by itself."""

import json
import shutil
from types import SimpleNamespace

import pytest
from twisted.internet.testing import AccumulatingProtocol
from twisted.logger import capturedLogs

from hraft.cli.backup.data_directory import diagnose_contents, read_contents
from hraft.cli.backup.recovery import planned_recovery
from hraft.cluster_identity import cluster_name
from hraft.errors import DirectoryUnusable, ProposalDropped, ReadFailed
from hraft.kv.lost_locks import GATE_SECONDS
from tests.support.machines import Network, Process
from tests.support.start_orders import PATIENCE_SECONDS, Case, check, host_of, join, options_of, prepare, write_old_cluster

pytestmark = pytest.mark.integration

CASES = [
    Case("RRR", 3, "restarted", (0, 1, 2)),
    Case("RRR", 3, "restarted", (0, 1, 2), sides="abc", is_written=False),
    Case("VVV", 3, "restarted", (1, 0, 2), 1.5, sides="abb", kept=-1),
    Case("RRR", 3, "restarted", (2, 1, 0), 1.5, joins="first"),
    Case("RCC", 3, "restarted", (2, 1, 0), sides="abc"),
    Case("RB-", 3, "restarted", (2, 1, 0), sides="abb"),
    Case("R--", 3, "restarted", (1, 2, 0), 1.5),
    Case("Voo", 3, "returning", (0, 1, 2)),
    Case("Voo", 3, "frozen", (0, 1, 2)),
    Case("Roo", 3, "running", (0, 1, 2), is_written=False),
    Case("Roo", 3, "cut", (0, 1, 2), kept=-1),
    Case("Voo--", 3, "cut", (0, 3, 4, 1, 2), joins="mixed"),
    Case("Voo", 3, "returning", (0, 1, 2), is_written=False),
    Case("Voo", 3, "offline", (0, 1, 2)),
    Case("Voo", 3, "cut", (0, 1, 2), slip="discarded"),
    Case("-oo", 3, "running", (0, 1, 2), joins="first"),
    Case("-oo", 3, "returning", (0, 1, 2), joins="first"),
    Case("-oo", 3, "cut", (0, 1, 2), joins="first", is_written=False),
]


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return write_old_cluster(tmp_path_factory.mktemp("old"), 3)


@pytest.mark.scenario("M23")
@pytest.mark.parametrize("case", CASES, ids=str)
def test_no_history_is_replaced(case, old, tmp_path):
    check(case, old, tmp_path)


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


def ask(network, number, method, path, seconds=0.1):
    """Return the status and the body of a response."""
    client = network.send(host_of(number), method, path)
    network.run(seconds)
    head, _, body = client.data.partition(b"\r\n\r\n")
    return int(head.split()[1]), json.loads(body) if body.startswith(b"{") else body.decode()


def alarm_of(process):
    alarm = process.service.node.alarms.get("split_brain")
    return None if alarm is None else alarm.detail


def claim_of(network, number):
    return ask(network, number, "GET", "/v1/discovery")[1]["claim"]


def start_used(network, start, number, options=None):
    """Start a restored node, and write to it."""
    node = start(number, "R", options)
    assert ask(network, number, "PUT", f"/v1/kv/of-{number}", 3.5)[0] == 200
    return node


@pytest.fixture
def paused(network, start):
    """The restored node 0, and the old nodes 1 and 2, after a partition in which both clusters have served."""
    cut(network, 0, 1)
    cut(network, 0, 2)
    nodes = [start(1, "o"), start(2, "o")]
    nodes.insert(0, start_used(network, start, 0))
    network.run(2.0)
    assert len(network.writing_clusters(0.1)) == 2
    network.cuts.clear()
    network.run(PATIENCE_SECONDS)
    return nodes


# --- restores that nobody has used ------------------------------------------------------------------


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
    assert "Keep this directory" in nodes[1 - used].last_words


def test_a_recovered_node_that_is_turned_away_says_first_that_it_has_writes(network, start):
    start_used(network, start, 0).kill()
    start(1, "o")
    start(2, "o")
    network.run(5.0)
    node = start(0)
    network.run(PATIENCE_SECONDS)
    assert node.last_words.index("only copy of the writes") < node.last_words.index("empty data directory")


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


@pytest.mark.parametrize("blind", [0, 1])
def test_an_unused_node_waits_for_one_that_cannot_reach_it(network, start, blind):
    network.cuts.add((host_of(blind), host_of(1 - blind)))
    nodes = [start(0, "R"), start(1, "R")]
    writers = set().union(*(network.writing_clusters(0.5) for _ in range(12)))
    assert len(writers) == 1
    assert nodes[blind].is_running


def test_the_expiry_of_leases_and_keys_is_no_use(network, start, tmp_path):
    """The leader writes these entries by itself, and they must not let a restore pause production."""
    source = start(0, options=[])
    network.run(4.0)
    for path in ("/v1/kv/short?ttl=2", "/v1/kv/long?ttl=600"):
        assert ask(network, 0, "PUT", path, 0.5)[0] == 200
    source.service.submit(b'{"op":"lease_grant","ttl_seconds":2}').addErrback(pytest.fail)
    network.run(0.1)
    source.kill()
    planned_recovery(str(tmp_path / "0"), f"{host_of(1)}:12000").carry_out(str(tmp_path / "1"))
    node = start(1)
    network.run(PATIENCE_SECONDS + GATE_SECONDS)
    assert (404, []) == (ask(network, 1, "GET", "/v1/kv/short")[0], ask(network, 1, "GET", "/v1/leases")[1]["leases"][1:])
    node.kill()
    start(1)
    claim = ask(network, 1, "GET", "/v1/discovery")[1]["claim"]
    assert (False, True) == (claim["is_used"], claim["is_restored"])


@pytest.mark.parametrize("use", ["write", "member", "no record", "foreign record", "compacted write"])
def test_what_makes_a_restore_used_survives_a_crash(network, start, tmp_path, use):
    node = start(0, "R", ["--snapshot-entries", "5"] if use == "compacted write" else [])
    network.run(0.1)
    record = tmp_path / "0" / "restored.json"
    if use == "member":
        start(1, options=join(0))
        network.run(2.0)
    elif use == "no record":
        record.unlink()
    elif use == "foreign record":
        record.write_text(record.read_text().replace(node.service.node.cluster_id, "other"))
    else:
        for _ in range(1 if use == "write" else 20):
            assert ask(network, 0, "PUT", "/v1/kv/a")[0] == 200
    node.kill()
    start(0, options=[])
    assert ask(network, 0, "GET", "/v1/discovery")[1]["claim"]["is_used"]


def test_a_recovery_by_mistake_during_a_partition_yields_to_production(network, start):
    cut(network, 0, 1)
    cut(network, 0, 2)
    nodes = [start(0, "V"), start(1, "o"), start(2, "o")]
    network.run(5.0)
    assert 200 == ask(network, 1, "PUT", "/v1/kv/a", 1.0)[0]
    network.cuts.clear()
    network.run(PATIENCE_SECONDS)
    assert (False, 200) == (nodes[0].is_running, ask(network, 1, "GET", "/v1/kv/a")[0])


def test_a_survivor_that_was_behind_yields_to_its_own_majority(network, start):
    majority = [start(1, "o"), start(2, "o")]
    network.run(5.0)
    assert 200 == ask(network, 1, "PUT", "/v1/kv/a", 1.0)[0]
    for node in majority:
        node.kill()
    survivor = start(0, "V")
    network.run(3.0)
    start(1)
    start(2)
    network.run(PATIENCE_SECONDS)
    assert (False, 200) == (survivor.is_running, ask(network, 1, "GET", "/v1/kv/a")[0])
    assert "Keep this directory" in survivor.last_words


# --- nodes that have shut down ----------------------------------------------------------------------


@pytest.mark.parametrize("options", [None, []], ids=["with --join", "without"])
def test_a_node_that_has_shut_down_does_not_serve_while_the_other_is_down(network, start, tmp_path, options):
    """After a power cut, it could otherwise replace the cluster that has all later writes."""
    winner = start_used(network, start, 0)
    loser = start(1, "R")
    network.run(1.0)
    other = f"cluster {winner.service.node.cluster_id}"
    for words in (other, "10.0.0.1:11000", "`hraft recover`", "remove that cluster's addresses from --join"):
        assert words in loser.last_words
    winner.kill()
    with pytest.raises(DirectoryUnusable, match=f"because of {other} at 10.0.0.1:11000.*hraft recover"):
        start(1, options=options)
    [verdict] = [each for each in diagnose_contents(read_contents(str(tmp_path / "1"))) if each.is_damage]
    assert "superseded.json" in verdict.problem

    (tmp_path / "1").rename(tmp_path / "kept")
    planned_recovery(str(tmp_path / "kept"), None).carry_out(str(tmp_path / "1"))
    start(1)
    assert len(network.writing_clusters(0.1)) == 1


def test_a_returning_node_is_told_first_to_join_the_recovered_cluster(network, start):
    start(0, "V")
    assert 200 == ask(network, 0, "PUT", "/v1/kv/a", 1.0)[0]
    node = start(1, "o")
    network.run(PATIENCE_SECONDS)
    phrases = ("Keep this directory", "is newer: it was recovered from this cluster on 20", "To join", "`hraft recover`")
    places = [node.last_words.index(phrase) for phrase in phrases]
    assert sorted(places) == places
    with pytest.raises(DirectoryUnusable, match="Keep this directory"):
        start(1)


def test_members_that_cannot_see_the_other_cluster_shut_down_too(network, start):
    """They are a majority, and would otherwise serve once the only member that sees it has ended."""
    old_nodes = [start(0, "o", join(3)), start(1, "o", join(0)), start(2, "o", join(0))]
    network.run(2.0)
    for node in old_nodes:
        node.kill()
    start_used(network, start, 3, join(0))
    network.cuts.add((host_of(3), host_of(0)))
    old_nodes = [start(0, options=join(3)), start(1, options=join(0)), start(2, options=join(0))]
    network.run(4.0)
    network.cuts.clear()
    network.run(PATIENCE_SECONDS)
    assert [False] * 3 == [node.is_running for node in old_nodes]
    assert "in the --join of 10.0.0.1:12000" in old_nodes[1].last_words


def test_an_old_node_that_never_had_a_leader_is_still_starting(network, start):
    """It came back during the recovery. When a second one returns, the two must not pause the recovered cluster."""
    early = start(1, "o")
    network.run(5.0)
    start_used(network, start, 0)
    late = start(2, "o")
    for _ in range(20):
        assert len(network.writing_clusters(0.5)) == 1
    assert (False, False) == (early.is_running, late.is_running)


# --- waiting and pausing ----------------------------------------------------------------------------


def test_clusters_that_start_together_wait_for_the_operator(network, start):
    start_used(network, start, 0).kill()
    nodes = [start(0), start(1, "o"), start(2, "o")]
    assert set() == network.writing_clusters(PATIENCE_SECONDS)
    assert [(True, False)] * 3 == [(node.is_running, node.service.is_started) for node in nodes]
    assert "10.0.0.2:11000 in --join" in alarm_of(nodes[0])
    assert "this node waits" in alarm_of(nodes[0])
    nodes[1].kill()
    network.run(PATIENCE_SECONDS)
    assert (200, True) == (ask(network, 0, "GET", "/v1/kv/of-0")[0], nodes[0].service.is_started)


@pytest.mark.parametrize("number", [0, 1])
def test_a_paused_node_only_answers_status_requests(network, paused, number):
    for method, path in (
        *(("GET", "/v1/kv/probe"), ("GET", "/v1/kv/probe?level=stale"), ("GET", "/key/probe"), ("PUT", "/v1/kv/a")),
        *(("GET", "/v1/watch"), ("GET", "/v1/leases"), ("POST", "/v1/leases/1/keepalive"), ("POST", "/join")),
    ):
        status, problem = ask(network, number, method, path)
        assert (503, "split_brain") == (status, problem["code"]), path
        assert problem.get("outcome") == (None if method == "GET" else "not done")
    assert 14 == ask(network, number, "POST", "/v3/kv/range")[1]["code"]
    for path in ("/status", "/v1/status", "/v1/cluster", "/metrics", "/livez", "/health?serializable=true"):
        assert 200 == ask(network, number, "GET", path)[0], path
    assert 200 == ask(network, number, "POST", "/v3/maintenance/status")[0]
    for path in ("/readyz", "/health"):
        status, body = ask(network, number, "GET", path)
        assert (503, True) == (status, "split brain" in str(body))
    assert 'hraft_alarm{kind="split_brain"} 1' in ask(network, number, "GET", "/metrics")[1]
    assert "both were ready to serve clients, so this node pauses" in alarm_of(paused[number])


def test_a_paused_node_refuses_its_application_and_its_followers(network, paused):
    """A follower of an earlier release does not pause, and forwards its requests."""
    service, failures = paused[0].service, []
    service.submit(b'{"op":"set","key":"a","value":"1"}').addErrback(failures.append)
    service.read().addErrback(failures.append)
    service.node.propose(b'{"op":"set","key":"a","value":"1"}').addErrback(failures.append)
    service.leases.keep_alive(1).addErrback(failures.append)
    network.run(PATIENCE_SECONDS + 1)
    assert [ProposalDropped, ReadFailed, ProposalDropped, ProposalDropped] == [failure.type for failure in failures]


def test_a_pause_ends_watches(network, start):
    cut(network, 0, 1)
    start_used(network, start, 0)
    start_used(network, start, 1)
    watch = network.send(host_of(0), "GET", "/v1/watch")
    network.run(1.0)
    assert not watch.closed
    network.cuts.clear()
    network.run(PATIENCE_SECONDS)
    assert watch.closed
    assert b'"code":"stopping"' in watch.data
    assert b"split brain" in watch.data


def test_a_restart_of_one_paused_member_does_not_choose_the_other_cluster(network, start, paused):
    paused[1].kill()
    paused[2].is_frozen = True  # The other cluster responds before the own member does.
    restarted = start(1)
    network.run(1.0)
    paused[2].thaw()
    network.run(PATIENCE_SECONDS)
    assert (True, set()) == (restarted.is_running, network.writing_clusters(1.0))
    paused[0].kill()
    network.run(PATIENCE_SECONDS - 1)
    assert (1, None) == (len(network.writing_clusters(1.0)), alarm_of(restarted))


@pytest.mark.parametrize("slow", ["Raft", "Raft and HTTP"])
def test_a_restarted_member_learns_from_a_poll_that_its_cluster_serves(network, start, paused, slow):
    paused[1].kill()
    del paused[2].factories[12000]
    paused[2].is_frozen = slow == "Raft and HTTP"
    restarted = start(1)
    del restarted.factories[12000]
    network.run(2.5)
    paused[2].thaw()
    network.run(PATIENCE_SECONDS)
    assert restarted.is_running


def test_a_pause_lasts_only_while_the_member_that_sees_the_other_cluster_reports_it(network, start):
    """The other members cannot poll the other cluster, so they must not depend on a member that has crashed."""
    cut(network, 0, 3)
    reporter, *others = start(0, "o", join(3)), start(1, "o", join(0)), start(2, "o", join(0))
    start_used(network, start, 3, join(0))
    network.cuts.clear()
    network.run(PATIENCE_SECONDS)
    assert [503, 503] == [ask(network, number, "PUT", "/v1/kv/a")[0] for number in (1, 2)]
    reporter.kill()
    network.run(PATIENCE_SECONDS)
    assert [None, None] == [alarm_of(node) for node in others]
    assert [200, 200] == [ask(network, number, "PUT", "/v1/kv/a")[0] for number in (1, 2)]


def test_an_election_in_the_other_cluster_does_not_end_a_wait(network, start):
    """Only one node of the other cluster is in --join, so its voters cannot be counted."""
    start_used(network, start, 3, []).kill()
    old_nodes = [start(number, "o", ["--election-timeout", "3000"]) for number in range(3)]
    network.run(PATIENCE_SECONDS)
    [leader] = [node for node in old_nodes if node.service.node.leader_id == node.service.node.node_id]
    start(3, options=join((old_nodes.index(leader) + 1) % 3))
    network.run(1.0)
    leader.kill()
    for _ in range(20):
        assert 503 == ask(network, 3, "PUT", "/v1/kv/a", 0.5)[0]


def test_a_restored_node_acknowledges_nothing_before_a_slow_address_has_responded(network, start):
    production = start_used(network, start, 1)
    production.is_frozen = True
    start(0, "R")
    assert set() == network.writing_clusters(2.0)


def test_a_request_just_after_the_start_waits_for_the_first_poll(network, start):
    cut(network, 0, 1)
    node, results = start(0, "R"), []
    node.service.submit(b'{"op":"set","key":"a","value":"1"}').addBoth(results.append)
    node.service.read().addBoth(results.append)
    assert 200 == ask(network, 0, "PUT", "/v1/kv/a", 3.1)[0]
    assert {"Applied", "KeyValueStore"} == {type(result).__name__ for result in results}


# --- what the nodes report for `hraft doctor` -------------------------------------------------------


@pytest.mark.parametrize("letter", ["R", "V"])
def test_all_members_report_the_time_of_the_restore(network, start, old, tmp_path, letter):
    start(0, letter)
    start(1)
    network.run(PATIENCE_SECONDS)
    record = json.loads((tmp_path / "0" / "restored.json").read_text())
    assert [record["last_index"] // 100_000] * 2 == [claim_of(network, number)["restored_at_seconds"] for number in (0, 1)]
    old_cluster = cluster_name(json.loads((old / "0" / "node.json").read_text())["cluster_id"])
    assert {"R": "", "V": old_cluster}[letter] == claim_of(network, 0)["recovered_from"]


@pytest.mark.parametrize("options", [join(0), join(1), []], ids=["in --join", "in another --join", "without --join"])
def test_the_address_of_the_other_cluster_is_reported_until_a_member_responds_there(network, start, tmp_path, options):
    def former_addresses():
        network.run(PATIENCE_SECONDS)
        return [claim_of(network, number)["former_other_addresses"] for number in (1, 2)]

    cut(network, 0, 1)
    cut(network, 0, 2)
    production = start(1, "o")
    start(2, "o", options)
    restored = start_used(network, start, 0)
    network.run(3.0)
    network.cuts.clear()
    assert [[], []] == former_addresses()
    restored.kill()
    assert [["10.0.0.1:11000"]] * 2 == former_addresses()

    (tmp_path / "0").rename(tmp_path / "kept")
    assert 200 == ask(network, 1, "DELETE", "/v1/cluster/members/10.0.0.1:12000", 1.0)[0]
    new = start(0, options=["--id", "new", *join(1)])
    raft_port = new.factories.pop(12000)  # The leader admits no node that it cannot reach.
    assert [["10.0.0.1:11000"]] * 2 == former_addresses()
    new.factories[12000] = raft_port
    network.run(3.0)
    assert [[], []] == former_addresses()
    assert production.is_running


# --- outdated addresses -----------------------------------------------------------------------------


@pytest.mark.parametrize("other", ["unrelated", "used copy", "unused copy", "no response"])
def test_an_outdated_address_stops_no_rolling_restart(network, start, other):
    """It is the only address in --join, so only the Raft port shows that the own cluster serves."""
    production = [start(number, "o", join(3)) for number in range(3)]
    network.run(3.0)
    if other == "no response":
        for number in range(3):
            cut(network, number, 3)
    elif other == "used copy":
        start_used(network, start, 3, [])
    else:
        start(3, "R" if other == "unused copy" else "-", [])
    network.run(PATIENCE_SECONDS)
    for number in range(3):
        assert (alarm_of(production[number]) is None) == (other == "no response")
        production[number].kill()
        production[number] = start(number, options=join(3))
        assert 200 == ask(network, number, "PUT", "/v1/kv/a", 2.0)[0]
        network.run(3.0)
    assert [True] * 3 == [node.is_running for node in production]


@pytest.mark.parametrize("letter", ["-", "R"])
def test_a_sole_voter_that_serves_continues_beside_a_cluster_that_does_not_name_it(network, start, letter):
    node = start_used(network, start, 0)
    start(1, letter, [])
    network.run(PATIENCE_SECONDS)
    assert 200 == ask(network, 0, "GET", "/v1/kv/of-0")[0]
    assert "keeps serving" in alarm_of(node)


@pytest.mark.parametrize("other", ["unrelated", "used copy", "unused copy"])
def test_the_alarm_announces_whether_the_cluster_will_wait_after_a_full_restart(network, start, other):
    production = [start(number, "o", join(3)) for number in range(3)]
    network.run(3.0)
    if other == "used copy":
        start_used(network, start, 3, [])
    else:
        start(3, "R" if other == "unused copy" else "-", [])
    network.run(3.0)
    is_announced = "will wait" in alarm_of(production[0])
    for node in production:
        node.kill()
    for number in range(3):
        start(number, options=join(3))
    network.run(5.0)
    is_waiting = ask(network, 0, "GET", "/v1/kv/probe")[0] == 503
    assert [other == "used copy"] * 2 == [is_announced, is_waiting]


def test_an_address_of_the_own_cluster_is_polled_again(network, start, tmp_path):
    nodes = [start(number, "o") for number in range(3)]
    network.run(PATIENCE_SECONDS)
    nodes[0].kill()
    network.start(host_of(0), tmp_path / "other", "--id", "other")
    network.run(PATIENCE_SECONDS)
    assert "which is unrelated" in alarm_of(nodes[1])


def test_polls_are_in_no_log(network, start, tmp_path):
    for number in range(3):
        start(number, "o", [*options_of(number, 3), "--access-log", str(tmp_path / f"{number}.log")])
    network.run(5.0)
    answered = []
    network.processes[host_of(0)].service._api._observers.append(answered.append)
    with capturedLogs() as events:
        network.run(60.0)
    assert ([], []) == (events, answered)


def test_a_starting_sole_voter_waits_for_an_unused_restore_that_does_not_name_it(network, start):
    start_used(network, start, 0).kill()
    start(1, "R", [])
    start(0)
    assert "split_brain" == ask(network, 0, "PUT", "/v1/kv/a")[1]["code"]


def test_a_replica_shows_that_a_sole_voter_is_in_the_right_cluster(network, start):
    voter = start(0, options=[])
    start(1, options=["--learner", *join(0)])
    start(2, options=[])
    network.run(5.0)
    voter.kill()
    voter = start(0, options=join(1, 2))
    network.run(PATIENCE_SECONDS)
    assert voter.service.is_started


@pytest.mark.parametrize("has_leader", [True, False])
def test_a_node_that_forgot_join_does_not_start_beside_the_other_cluster(network, start, has_leader):
    start(0, options=[]).kill()
    start(1, "R" if has_leader else "o", [])
    node = start(0, options=join(1))
    network.run(1.0)
    assert "omit --join" in node.last_words
    assert "keep this directory" in node.last_words
    start(0, options=[])


# --- new nodes --------------------------------------------------------------------------------------


def test_a_new_node_joins_neither_of_two_clusters(network, start, tmp_path):
    production = [start(1, "o", []), start(2, "o", [])]
    staging = start(0, "R", [])
    network.run(3.0)
    with capturedLogs() as events:
        new = start(3)
        network.run(PATIENCE_SECONDS)
    assert not (tmp_path / "3" / "node.json").exists()
    assert any("one at 10.0.0.1:11000 and one at 10.0.0.2:11000, 10.0.0.3:11000" in each.get("reasons", "") for each in events)
    staging.kill()
    network.run(PATIENCE_SECONDS)
    assert (True, production[0].service.node.cluster_id) == (new.service.is_started, new.service.node.cluster_id)


@pytest.mark.parametrize("is_log_deleted", [False, True])
def test_a_node_is_only_bound_to_a_cluster_that_has_accepted_it(network, start, tmp_path, is_log_deleted):
    first, second = start(0, options=[]), start(1, options=[])
    network.run(4.0)
    if not is_log_deleted:
        network.cuts.add((host_of(0), host_of(2)))  # The leader cannot check the address of the new node.
    new = start(2, options=join(0))
    network.run(3.0)
    assert (first.service.node.cluster_id, is_log_deleted) == (new.service.node.cluster_id, new.service.is_started)
    new.kill()
    if is_log_deleted:
        shutil.rmtree(tmp_path / "2" / "log")
        (tmp_path / "2" / "log-end.json").unlink()
    new = start(2, options=join(1))
    network.run(3.0)
    if is_log_deleted:
        assert "data directory belongs to cluster" in new.last_words
    else:
        assert (True, second.service.node.cluster_id) == (new.service.is_started, new.service.node.cluster_id)


def test_a_node_that_was_stopped_while_it_joined_continues(network, start):
    first = start(0, options=[])
    network.cuts.add((host_of(0), host_of(1)))
    start(1, options=join(0))
    network.run(1.0)
    network.processes[host_of(1)].kill()
    network.cuts.clear()
    new = start(1, options=join(0))
    network.run(PATIENCE_SECONDS)
    assert (True, first.service.node.cluster_id) == (new.service.is_started, new.service.node.cluster_id)


# --- other programs at an address -------------------------------------------------------------------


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


def test_a_sole_voter_finds_another_restore_behind_a_load_balancer(network, start):
    node = start(0, "R", join(2))
    other = start_used(network, start, 1, [])
    balancer = network.processes[host_of(2)] = Process(network, host_of(2))
    balancer.factories = node.factories
    network.run(PATIENCE_SECONDS)
    balancer.factories = other.factories
    network.run(2.0)
    assert "only one may serve" in node.last_words


OF_A_STRANGER = b'HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 25\r\n\r\n{"claim":{"cluster":"x"}}'


@pytest.mark.parametrize("response", [b"", OF_A_STRANGER], ids=["no response", "unrelated cluster"])
def test_an_address_that_is_asked_again_and_again_gets_no_credentials(network, start, tmp_path, response):
    (tmp_path / "token").write_text("ada:secret")
    (tmp_path / "token").chmod(0o600)
    start(0, "R", [*join(1), "--join-auth", str(tmp_path / "token")])
    network.run(1.0)
    connections = listen(network, 1, response)
    network.run(PATIENCE_SECONDS)
    assert len(connections) > 1
    assert {(each.data.startswith(b"GET "), b"authorization" in each.data.lower()) for each in connections} == {(True, False)}


# --- a first node without its data -------------------------------------------------------------------


def test_a_first_node_without_data_pauses_again_after_a_restart(network, start):
    start(1, "o", [])
    for _ in range(2):
        first = start(0, options=[])
        network.run(2.0)
        status, problem = ask(network, 0, "PUT", "/v1/kv/a")
        assert (503, "split_brain") == (status, problem["code"])
        for words in ("'10.0.0.2:12000'", "original data directory", "members replace", "--join", "stop the nodes of the other"):
            assert words in problem["detail"]
        first.kill()


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_first_node_without_data_serves_nobody_and_names_no_cluster(network, start, is_replaced):
    for number in (1, 2):
        start(number, "o", [])
    network.run(PATIENCE_SECONDS)
    if is_replaced:
        assert 200 == ask(network, 1, "POST", "/v1/cluster/members/10.0.0.1:12000/replace", 30.0)[0]
    start(0, options=[])
    client = network.send(host_of(0), "PUT", "/v1/kv/a")
    network.run(PATIENCE_SECONDS)
    assert client.data.startswith(b"HTTP/1.1 503")
    probe = network.send(host_of(0), "GET", "/livez")
    network.run(0.1)
    assert probe.data.startswith(b"HTTP/1.1 200")
    assert b"X-Hraft-Cluster" not in probe.data


def test_the_wait_of_an_empty_node_does_not_count_towards_the_deadline_of_a_submit(network, start):
    outcomes = []
    start(0, options=[]).service.submit(b'{"op":"set","key":"a","value":"1"}', 2).addBoth(outcomes.append)
    network.run(3.0)
    assert [] == outcomes
    network.run(1.0)
    assert 1 == outcomes[0].result.revision


def test_a_restart_during_the_wait_does_not_skip_the_wait(network, start):
    first = start(0, options=[])
    network.run(2.0)
    first.kill()
    reading = start(0, options=[]).service.read()
    network.run(3.0)
    assert not reading.called


def test_a_blocked_reactor_does_not_use_up_the_wait(network, start):
    first = start(0, options=[])
    reading = first.service.read()
    first.is_frozen = True
    network.run(10.0)
    first.thaw()
    network.run(2.5)
    assert not reading.called
    network.run(1.0)
    assert reading.called


def test_a_first_node_that_has_served_a_read_stays_visible(network, start):
    start(0, options=[])
    assert 404 == ask(network, 0, "GET", "/v1/kv/a", 4.0)[0]
    start(1, "o", [])
    network.run(2.0)
    assert 503 == ask(network, 0, "GET", "/v1/kv/a")[0]
    assert 200 == ask(network, 0, "GET", "/v1/status")[0]


def test_an_embedded_node_stays_visible_because_its_application_may_have_read_it(network, start, tmp_path):
    network.start(host_of(0), tmp_path / "empty", is_embedded=True)
    start(1, "o", [])
    network.run(PATIENCE_SECONDS)
    assert 503 == ask(network, 0, "GET", "/v1/kv/a")[0]
    assert 200 == ask(network, 0, "GET", "/v1/status")[0]


def test_a_removed_member_may_become_a_new_cluster(network, start):
    for number in (1, 2):
        start(number, "o", [])
    network.run(PATIENCE_SECONDS)
    assert 200 == ask(network, 1, "DELETE", "/v1/cluster/members/10.0.0.1:12000", 30.0)[0]
    start(0, options=[])
    assert 200 == ask(network, 0, "PUT", "/v1/kv/a", 4.0)[0]


def test_a_replaced_member_is_not_dialled_forever(network, start, monkeypatch):
    monkeypatch.setattr("hraft.peers.transport.REPLACEMENT_SECONDS", 20.0)
    for number in (1, 2):
        start(number, "o", [])
    network.run(PATIENCE_SECONDS)
    assert 200 == ask(network, 1, "POST", "/v1/cluster/members/10.0.0.1:12000/replace", 30.0)[0]
    start(0, options=[])
    assert 200 == ask(network, 0, "PUT", "/v1/kv/a", 4.0)[0]


def test_the_dials_to_a_replaced_member_end_when_its_replacement_has_joined(network, start, tmp_path):
    for number in (1, 2):
        start(number, "o", [])
    network.run(PATIENCE_SECONDS)
    assert 200 == ask(network, 1, "POST", "/v1/cluster/members/10.0.0.1:12000/replace", 30.0)[0]
    replacement = start(0, options=join(1))
    network.run(PATIENCE_SECONDS)
    replacement.kill()
    assert 200 == ask(network, 1, "DELETE", "/v1/cluster/members/10.0.0.1:12000", 30.0)[0]
    network.start(host_of(0), tmp_path / "new cluster")
    assert 200 == ask(network, 0, "PUT", "/v1/kv/a", 4.0)[0]


def test_a_store_with_a_user_is_not_empty(network, start):
    first = start(0, options=[])
    network.run(6.0)
    first.service.submit(b'{"op":"user_set","user":"ada","role":"admin"}').addErrback(pytest.fail)
    network.run(1.0)
    start(1, "o", [])
    network.run(2.0)
    assert "keeps serving" in alarm_of(first)


def test_an_early_write_does_not_prevent_the_pause_but_later_dials_only_raise_the_alarm(network, start, tmp_path):
    first = start(0, options=[])
    assert 200 == ask(network, 0, "PUT", "/v1/kv/a", 4.0)[0]
    old_node = start(1, "o", [])
    network.run(20.0)
    old_node.kill()
    network.run(30.0)
    assert 503 == ask(network, 0, "GET", "/v1/kv/a")[0]
    first.kill()
    (tmp_path / "0" / "paused.json").unlink()
    first = start(0, options=[])
    old_node = start(1, options=[])
    network.run(20.0)
    assert "keeps serving" in alarm_of(first)
    assert 200 == ask(network, 0, "GET", "/v1/kv/a")[0]
    assert not (tmp_path / "0" / "paused.json").exists()
    old_node.kill()
    network.run(10.5)
    assert None is alarm_of(first)


def test_a_restart_without_client_writes_counts_as_new(network, start):
    first = start(0, options=[])
    network.run(20.0)
    first.kill()
    start(0, options=[])
    assert 200 == ask(network, 0, "PUT", "/v1/kv/a", 4.0)[0]
    start(1, "o", [])
    network.run(2.0)
    assert 503 == ask(network, 0, "GET", "/v1/kv/a")[0]


@pytest.fixture
def pause_file(network, start, tmp_path):
    """The record of the paused first node 0. All nodes are stopped."""
    nodes = [start(1, "o", []), start(0, options=[])]
    network.run(2.0)
    for node in nodes:
        node.kill()
    return tmp_path / "0" / "paused.json"


@pytest.mark.parametrize(
    ("content", "expected"), [(b'{"cluster_id":"another","dialler":"n1"}', 200), (b"", 503), (b"\xff{", 503)]
)
def test_a_damaged_record_counts_but_that_of_another_cluster_does_not(network, start, pause_file, content, expected):
    pause_file.write_bytes(content)
    start(0, options=[])
    assert expected == ask(network, 0, "PUT", "/v1/kv/a", 4.0)[0]


def test_a_node_that_cannot_write_the_record_pauses_and_keeps_running(network, start, tmp_path):
    first = start(0, options=[])
    (tmp_path / "0" / "paused.json" / "in the way").mkdir(parents=True)
    old_node = start(1, "o", [])
    network.run(2.0)
    old_node.kill()
    network.run(30.0)
    assert first.is_running
    assert 503 == ask(network, 0, "PUT", "/v1/kv/a")[0]


def test_a_paused_node_writes_no_backup_of_its_empty_store(network, start, pause_file, tmp_path):
    start(0, options=["--backup-dir", str(tmp_path / "backups"), "--backup-interval", "60"])
    network.run(70.0)
    assert "paused" in ask(network, 0, "GET", "/v1/status")[1]["backups"]["failure"]
    assert [] == list(tmp_path.glob("backups/**/*.jsonl"))


def test_a_later_join_never_serves_the_empty_store(network, start, pause_file):
    first = start(0, options=join(1))
    assert 503 == ask(network, 0, "PUT", "/v1/kv/a", 20.0)[0]
    start(1, options=[])
    network.run(3.0)
    assert first.service.is_refused
    assert "delete paused.json" in first.last_words


def test_a_node_that_tries_to_join_is_told_the_ways_out(network, start, pause_file):
    start(0, options=[])
    with capturedLogs() as events:
        start(3, options=join(0))
        network.run(3.0)
    assert any("delete paused.json" in event.get("reasons", "") for event in events)


def test_dials_never_pause_a_restarted_node_with_data(network, start):
    first = start(0, options=[])
    assert 200 == ask(network, 0, "PUT", "/v1/kv/a", 4.0)[0]
    first.kill()
    start(1, "o", [])
    first = start(0, options=[])
    network.run(2.0)
    assert "keeps serving" in alarm_of(first)
    assert 200 == ask(network, 0, "GET", "/v1/kv/a")[0]


@pytest.mark.parametrize(("letter", "options"), [("R", []), ("V", []), (None, ["--id", "another"])])
def test_dials_do_not_concern_a_restored_node_or_another_name(network, start, letter, options):
    start(1, "o", [])
    first = start(0, letter, options)
    network.run(3.0)
    assert None is alarm_of(first)


def test_dials_do_not_concern_a_cluster_of_two(network, start):
    first = start(0, options=[])
    start(3, options=join(0))
    network.run(6.0)
    start(1, "o", [])
    network.run(3.0)
    assert None is alarm_of(first)
