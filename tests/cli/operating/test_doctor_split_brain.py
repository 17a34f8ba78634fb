"""`hraft doctor` finds and compares the clusters of a split brain, and never advises to stop the only one that works."""

import copy
import json

import pytest
from msgspec.structs import replace

from hraft.cluster_identity import cluster_name
from tests.cli.cli_doubles import run
from tests.cli.operating.split_brain_cases import ORIGINAL, RESTORED, RESTORED_REVISION, UNRELATED, Machines, address_of, alarm

EARLIER = "a" * 16 + "4" * 16


def doctor(machines, names, *options, scheme="http", is_json=False):
    endpoints = ",".join(f"{scheme}://{address_of(name)}" for name in names.split())
    ignored = ("--ignore", "encryption", "--ignore", "users")
    return run(machines, "doctor", "-q", "--endpoints", endpoints, *ignored, *options, is_json=is_json)[1]


def line_of(label, out):
    [line] = [line.strip() for line in out.splitlines() if line.strip().startswith(f"{label}: ")]
    return line


def steps_to_keep(label, out):
    return out.partition(f"-> To keep {label}")[2].partition("->")[0]


def both_paused():
    """n0 was recovered while n1 and n2 were cut off, and n3 has joined it."""
    machines = Machines()
    machines.add(ORIGINAL, "n1 n2", members="n0 n1 n2", sees="n0", is_paused=True)
    machines.add(RESTORED, "n0 n3", sees="n1 n2", is_paused=True)
    return machines


def remains_beside_a_restore():
    """A backup was restored on n1. n0 has returned with its old directory, and n2 is down."""
    machines = Machines()
    [old] = machines.add(ORIGINAL, "n0", members="n0 n1 n2", sees="n1", has_leader=False)
    old.status["alarms"].append(alarm("foreign_member", "n1", "a node of another cluster responds at the address of n1"))
    [restored] = machines.add(RESTORED, "n1", sees="n0")
    restored.status["alarms"] = []
    return machines


@pytest.mark.parametrize("endpoints", ["n0", "n1", "n3", "n3 n2", "n0 n1 n2"])
def test_each_cluster_has_the_same_line_through_any_endpoints(endpoints):
    out = doctor(both_paused(), endpoints)
    assert f"A: is paused; nodes n1, n2; leader n1; revision 9; not from a restore; id {ORIGINAL}" == line_of("A", out)
    expected = f"B: is paused; nodes n0, n3; leader n0; revision {RESTORED_REVISION}; from a restore; id {RESTORED}"
    assert expected == line_of("B", out)


def test_keeping_the_restored_cluster_stops_only_the_nodes_of_the_original():
    """The original cluster still lists n0 as a member."""
    steps = steps_to_keep("B", doctor(both_paused(), "n1"))
    assert "Stop all nodes of A (n1, n2): `systemctl stop hraft@main`" in steps
    assert "`hraft log replay DIR`" in steps
    assert "--join must include 10.0.0.0:11000" in steps
    assert "members replace" not in steps
    assert "hraft recover" not in steps


def test_keeping_the_original_cluster_needs_a_recovery_after_the_restored_nodes_have_stopped():
    out = doctor(both_paused(), "n1")
    steps = steps_to_keep("A", out)
    assert steps.index("Stop all nodes of B (n0, n3)") < steps.index("`hraft recover DIR` on each")
    assert "On one with the highest term" in steps, "the present leader may lack writes once all nodes have stopped"
    assert "fencing tokens" in steps
    assert "docs/operate/split-brain.md" in out


def test_a_node_that_is_recovered_again_gets_the_addresses_of_both_clusters():
    """Otherwise, that node cannot detect a discarded node that starts with its old directory, and both can serve."""
    steps = steps_to_keep("A", doctor(both_paused(), "n1"))
    after_a_pause = doctor(resumed(), "n1").partition("If you meant to keep the other cluster")[2].partition("->")[0]
    for advice in (steps, after_a_pause):
        assert "--join must list the HTTP addresses of all machines of both clusters" in advice
        assert "omit --bootstrap-expect" in advice


def test_keeping_the_earlier_of_two_restores_needs_a_recovery():
    machines = Machines()
    machines.add(RESTORED, "n0", sees="n1", is_paused=True)
    [later] = machines.add("a" * 16 + "3" * 16, "n1", sees="n0", is_paused=True, revision=RESTORED_REVISION + 1000)
    later.claim["is_restored"] = True
    out = doctor(machines, "n0")
    assert RESTORED in line_of("B", out)
    assert "hraft recover" in steps_to_keep("B", out)
    assert "hraft recover" not in steps_to_keep("A", out)


def test_a_member_whose_node_has_an_unused_restore_is_replaced():
    machines = Machines()
    machines.add(ORIGINAL, "n1 n2", members="n0 n1 n2", sees="n0")
    [restored] = machines.add(RESTORED, "n0")
    restored.claim["is_used"] = False
    steps = steps_to_keep("A", doctor(machines, "n1"))
    assert steps.index("`hraft -e http://10.0.0.1:11000 members replace n0`") < steps.index("--join")
    assert "hraft recover" not in steps


def test_one_member_is_enough_to_report_a_restore():
    machines = both_paused()
    machines.nodes[address_of("n0")].claim["is_restored"] = False
    assert "; from a restore" in line_of("B", doctor(machines, "n0"))


def test_the_alarm_is_printed_once_and_other_advice_refers_to_the_comparison():
    machines = both_paused()
    machines.nodes[address_of("n1")].status["alarms"].append(alarm("foreign_member", "n0", "another cluster"))
    out = doctor(machines, "n1")
    assert 1 == out.count("split_brain: ")
    for advice in ("stop the node at that address", "restart or replace the missing voters", "run `hraft doctor`"):
        assert advice not in out


@pytest.mark.parametrize("endpoints", ["n0", "n1", "n0 n1 n2"])
def test_the_only_cluster_that_works_is_never_to_be_stopped(endpoints):
    out = doctor(remains_beside_a_restore(), endpoints)
    assert line_of("B", out).startswith("B: serves; nodes n1; leader n1;")
    assert line_of("A", out).startswith("A: has no majority; nodes n0, n2 (unreachable); leader none;")
    assert "Stop all nodes of A (n0, n2)" in steps_to_keep("B", out)
    assert "Keep the unreachable ones from starting" in steps_to_keep("B", out)
    for advice in ("To keep A", "no node that responds has a leader", "start more voters", "stop the node at", "start it if"):
        assert advice not in out


def waiting_for_a_staging_copy():
    machines = Machines()
    for node in machines.add(ORIGINAL, "n1 n2 n3", sees="n0", is_paused=True):
        node.claim["is_serving"] = False
    machines.add(RESTORED, "n0")
    return machines


def test_a_cluster_that_waits_gets_steps_like_the_one_that_serves():
    out = doctor(waiting_for_a_staging_copy(), "n1")
    assert line_of("A", out).startswith("A: waits to start; nodes n1, n2, n3;")
    assert "1. Stop all nodes of B (n0)" in steps_to_keep("A", out)
    assert "A then continues by itself" in steps_to_keep("A", out)
    assert "1. Stop all nodes of A (n1, n2, n3)" in steps_to_keep("B", out)


def test_the_advice_for_a_staging_copy_comes_before_the_steps():
    before_steps = doctor(waiting_for_a_staging_copy(), "n1").partition("-> To keep")[0]
    assert "A finds another cluster at 10.0.0.0:11000 in its --join" in before_steps
    assert "stop the copy" in before_steps
    assert "correct --join on all nodes" in before_steps
    assert "stop nothing" not in before_steps


@pytest.mark.parametrize("state", [{}, {"is_paused": True}, {"has_leader": False}, {"members": "n1 n2 n3 n4 n5"}])
@pytest.mark.parametrize("other_state", [{}, {"is_paused": True}, {"members": "n0 n6 n7 n8", "has_leader": False}])
@pytest.mark.parametrize("has_status", [True, False])
def test_labels_do_not_depend_on_the_state(state, other_state, has_status):
    machines = Machines()
    machines.add(ORIGINAL, "n1 n2 n3", sees="n0", **state)
    [other] = machines.add(RESTORED, "n0", **other_state)
    other.requires_login, other.accepts_credentials = True, has_status
    assert ORIGINAL in line_of("A", doctor(machines, "n1"))


@pytest.mark.parametrize("machines", [both_paused, waiting_for_a_staging_copy, remains_beside_a_restore])
def test_the_first_advice_is_not_to_restart(machines):
    finding = json.loads(doctor(machines(), "n1", is_json=True).splitlines()[-1])
    assert finding["advice"].startswith("Do not restart a node of the cluster that you want to keep")


@pytest.mark.parametrize(
    ("fields", "origin"),
    [
        ({"restored_at_seconds": 1798630800}, "from a restore at 2026-12-30 11:40:00 UTC"),
        ({"restored_at_seconds": 0, "recovered_from": cluster_name(ORIGINAL)}, "from a recovery of A at 1970-01-01 00:00:00 UTC"),
        ({"recovered_from": cluster_name(EARLIER)}, "from a recovery"),
        ({"restored_at_seconds": 2**62}, "from a restore"),
    ],
)
def test_one_member_is_enough_to_report_the_time_and_the_source(fields, origin):
    machines = both_paused()
    machines.nodes[address_of("n3")].claim.update(fields)
    assert f"; {origin}; " in line_of("B", doctor(machines, "n1"))


@pytest.mark.parametrize(("source", "is_unused"), [(ORIGINAL, True), (EARLIER, False)])
def test_a_recovered_cluster_is_unused_only_towards_its_source(source, is_unused):
    machines = Machines()
    machines.add(ORIGINAL, "n1 n2", members="n0 n1 n2", sees="n0")
    [recovered] = machines.add(RESTORED, "n0")
    recovered.claim.update(is_used=False, recovered_from=cluster_name(source))
    out = doctor(machines, "n1")
    assert is_unused == ("no client has written" in line_of("B", out))
    assert is_unused == ("fencing tokens" not in steps_to_keep("A", out))
    assert "keep them: they may have the only copy of some writes" in steps_to_keep("A", out)


def resumed(running="n1 n2", members="n0 n1 n2", **state):
    """Another cluster at the address of n0 has paused this cluster, and has stopped. Only the last node reports that."""
    machines = Machines()
    machines.add(ORIGINAL, running, members=members, **state)[-1].claim["former_other_addresses"] = [address_of("n0")]
    return machines


def test_an_ended_split_brain_is_a_note_that_does_not_change_the_exit_code():
    options = ("--endpoints", address_of("n1"), "--ignore", "encryption", "--ignore", "users")
    result, out = run(resumed("n1 n2 n3", "n1 n2 n3"), "doctor", "-q", *options)
    assert 0 == result.exit_code
    assert out.startswith("note     cluster, all: a split brain has ended")
    assert "10.0.0.0:11000\n         -> Keep the data directory" in out


@pytest.mark.parametrize("options", [(), ("--ignore", "cluster")])
@pytest.mark.parametrize("cluster", [{}, {"running": "n1", "members": "n1"}, {"running": "n1", "has_leader": False}])
def test_advice_about_members_says_first_to_keep_the_directory(cluster, options):
    machines = resumed(**cluster)
    machines.nodes[address_of("n1")].status["alarms"] = [alarm("data_lost", "n0", "it has lost entries")]
    out = doctor(machines, "n1", *options, is_json=True)
    findings = [finding for finding in map(json.loads, out.splitlines()) if finding["check"] not in ("cluster", "age")]
    assert {"alarm", "quorum"} <= {finding["check"] for finding in findings}
    assert [] == [each for each in findings if not each["advice"].startswith("keep the data directory at 10.0.0.0:11000")]
    assert "replacing-nodes" not in out
    assert bool(options) == ("Keep the data directory" not in out)


@pytest.mark.parametrize("is_seen_by_nodes", [True, False])
def test_a_split_brain_has_not_ended_where_the_other_cluster_responds_again(is_seen_by_nodes):
    machines = resumed(sees="n0" if is_seen_by_nodes else "")
    if not is_seen_by_nodes:
        machines.add(RESTORED, "n0")
    assert "has ended" not in doctor(machines, "n1")


def test_an_unrelated_cluster_cannot_report_an_ended_split_brain():
    machines = Machines()
    machines.add(ORIGINAL, "n1 n2 n3", sees="n7")
    machines.add(UNRELATED, "n7")[0].claim["former_other_addresses"] = [address_of("n8")]
    assert "has ended" not in doctor(machines, "n1")


def test_remains_that_cannot_name_the_other_cluster_get_no_advice_to_start_or_stop_a_node():
    """A node of 0.6 has no `other_addresses`, and after a restart it lacks the HTTP addresses of the members."""
    machines = remains_beside_a_restore()
    old = machines.nodes[address_of("n0")]
    old.claim, old.status["alarms"] = None, old.status["alarms"][1:]
    old.view = replace(old.view, members=tuple(replace(each, http_address=None) for each in old.view.members))
    out = doctor(machines, "n0")
    assert "may be the only one that works" in out
    for advice in ("start more voters", "stop the node at", "start it if", "and start them"):
        assert advice not in out


def test_a_cluster_without_a_majority_is_not_given_up_for_an_unrelated_one():
    machines = Machines()
    machines.add(ORIGINAL, "n1", members="n1 n2 n3", sees="n7", has_leader=False)
    machines.add(UNRELATED, "n7")
    out = doctor(machines, "n1")
    assert "Stop all nodes" not in out
    assert "A has no majority: start its missing voters" in out
    assert "PROBLEM  quorum, all: 1 of 3 voters online" in out


def test_an_unrelated_cluster_gets_no_credentials(tmp_path):
    """Not even at the address of a member."""
    machines = Machines()
    machines.add(ORIGINAL, "n1 n2", members="n0 n1 n2", sees="n0")
    machines.add(UNRELATED, "n0 n8")
    out = doctor(machines, "n1", "--save", str(tmp_path / "report.json"))
    assert {"http://10.0.0.1:11000", "http://10.0.0.2:11000"} == machines.with_credentials
    assert line_of("B", out).startswith("B: serves; nodes n0, n8; leader n0; revision 9;")
    assert "correct --join or the endpoints" in out


@pytest.mark.parametrize("cluster_id", [UNRELATED, RESTORED])
def test_a_cluster_that_rejects_the_login_is_described_by_its_claim(cluster_id):
    machines = Machines()
    machines.add(ORIGINAL, "n1 n2 n3", sees="n7")
    for node in machines.add(cluster_id, "n7 n8 n9"):
        node.requires_login, node.accepts_credentials = True, False
    out = doctor(machines, "n1")
    assert line_of("B", out).startswith("B: serves; nodes n7 and others; leader unknown; revision unknown;")
    assert (cluster_id == RESTORED) == ("hraft recover" in steps_to_keep("A", out))


def test_a_related_cluster_gets_credentials_with_tls():
    machines = both_paused()
    machines.use_tls(*machines.nodes.values())
    for node in machines.nodes.values():
        node.requires_login = True
    assert "nodes n0, n3; leader n0" in line_of("B", doctor(machines, "n1", scheme="https"))


def test_a_related_cluster_without_tls_gets_no_credentials_if_the_endpoints_have_tls():
    machines = both_paused()
    machines.use_tls(machines.nodes[address_of("n1")], machines.nodes[address_of("n2")])
    machines.nodes[address_of("n1")].claim["other_addresses"] = ["http://10.0.0.0:11000"]
    out = doctor(machines, "n1", scheme="https")
    assert "leader n0" in line_of("B", out)
    assert [] == [url for url in machines.with_credentials if url.startswith("http:")]


@pytest.mark.parametrize("address", ["10.0.0.7:11000", "[bad"])
def test_an_unreachable_address_gets_a_line_and_no_node_is_to_be_stopped(address):
    machines = Machines()
    for node in machines.add(ORIGINAL, "n1 n2 n3", sees="n7", is_paused=True):
        node.claim["other_addresses"] = [address]
    out = doctor(machines, "n1")
    assert line_of("A", out).startswith("A: is paused")
    assert f"{address}: unknown, because this command cannot check it" in out
    assert "Stop all nodes" not in out


def test_the_restore_of_a_node_without_a_claim_is_unknown():
    machines = Machines()
    machines.add(ORIGINAL, "n1 n2 n3", sees="n7")
    [node] = machines.add(RESTORED, "n7")
    node.claim = None
    out = doctor(machines, "n1")
    assert f"B: serves; nodes n7; leader n7; revision {RESTORED_REVISION}; restore unknown; id {RESTORED}" == line_of("B", out)
    assert "hraft recover" in steps_to_keep("A", out)


@pytest.mark.parametrize("endpoints", ["n1", "n1 n7"])
def test_two_copies_of_a_sole_voter_are_two_clusters(endpoints):
    machines = Machines()
    [node] = machines.add(ORIGINAL, "n1", sees="n7", is_paused=True)
    twin = machines.nodes[address_of("n7")] = copy.deepcopy(node)
    twin.claim.update(life="another", other_addresses=[address_of("n1")])
    twin.status["http_address"] = address_of("n7")
    out = doctor(machines, endpoints)
    assert "Stop all nodes of B (n1 at 10.0.0.7:11000)" in steps_to_keep("A", out)
    assert "members replace" not in out


def test_an_address_that_has_joined_the_cluster_meanwhile_is_no_other_cluster():
    machines = Machines()
    for node in machines.add(ORIGINAL, "n1 n2 n3", sees="n3"):
        node.status["alarms"] = []
    assert "PROBLEM" not in doctor(machines, "n1")


def test_json_has_the_comparison_in_the_usual_fields():
    finding = json.loads(doctor(both_paused(), "n1", is_json=True).splitlines()[-1])
    assert {"level", "check", "subject", "seen", "advice"} == set(finding)
    assert ("problem", "cluster", "all") == (finding["level"], finding["check"], finding["subject"])
    assert "\nB: is paused" in finding["seen"]
    assert "\nTo keep B" in finding["advice"]


def test_an_ignored_split_brain_prints_no_commands():
    assert "To keep" not in doctor(both_paused(), "n1", "--ignore", "cluster", is_json=True)


def test_names_in_the_comparison_are_escaped():
    machines = both_paused()
    machines.nodes[address_of("n3")].status["me"]["id"] = "\x1b]0;owned\x07\nok"
    out = doctor(machines, "n1")
    assert "\x1b" not in out
    assert "\nok" not in out


def test_a_lost_majority_names_the_recovery():
    machines = Machines()
    machines.add(ORIGINAL, "n1", members="n1 n2 n3", has_leader=False)
    assert "only if a majority is lost forever, use `hraft recover`: docs/operate/backups.md#quorum-lost" in doctor(
        machines, "n1"
    )
