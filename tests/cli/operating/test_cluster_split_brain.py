"""`hraft status` while the nodes see another cluster."""

import pytest

from hraft.node.health import ADVICE
from tests.cli.cli_doubles import run
from tests.cli.operating.split_brain_cases import ORIGINAL, RESTORED, Machines, address_of, alarm


def status(machines, name, **options):
    return run(machines, "status", "--endpoints", address_of(name), **options)


def test_the_alarm_of_all_nodes_is_printed_once():
    machines = Machines()
    machines.add(ORIGINAL, "n1 n2 n3", sees="n7")
    result, _ = status(machines, "n1")
    expected = f"ALARM split_brain on n1, n2, n3: another cluster responds at 10.0.0.7:11000; {ADVICE['split_brain']}\n"
    assert expected == result.stderr


def test_different_details_share_the_advice():
    machines = Machines()
    first, *_ = machines.add(ORIGINAL, "n1 n2 n3", sees="n7")
    first.status["alarms"] = [alarm("split_brain", "n1", "this node waits")]
    result, _ = status(machines, "n1")
    assert "ALARM split_brain on n1: this node waits\n" in result.stderr
    assert 1 == result.stderr.count(ADVICE["split_brain"])


@pytest.mark.parametrize(("is_paused", "exit_code"), [(False, 0), (True, 3)])
def test_only_a_paused_cluster_is_unavailable(is_paused, exit_code):
    machines = Machines()
    machines.add(ORIGINAL, "n1 n2 n3", sees="n7", is_paused=is_paused)
    result, out = status(machines, "n1", is_terminal=True)
    assert exit_code == result.exit_code
    assert is_paused == ("3 of 3 members online, but paused by a split brain" in out)


@pytest.mark.parametrize("kinds", [(), ("foreign_member",), ("foreign_member", "split_brain")])
def test_remains_get_no_advice_to_start_or_stop_a_node(kinds):
    machines = Machines()
    [old] = machines.add(ORIGINAL, "n0", members="n0 n1 n2", has_leader=False)
    old.status["alarms"] = [alarm(kind, "n1", "another cluster") for kind in kinds]
    machines.add(RESTORED, "n1")
    result, _ = status(machines, "n0")
    assert "run `hraft doctor` before you start or stop a node" in result.stderr
    for advice in ("start more of its nodes", "stop the node at that address", "stop all nodes"):
        assert advice not in result.stderr


def test_a_working_cluster_keeps_the_advice_for_a_foreign_member():
    machines = Machines()
    first, _ = machines.add(ORIGINAL, "n1 n2", members="n0 n1 n2")
    first.status["alarms"] = [alarm("foreign_member", "n0", "another cluster")]
    assert ADVICE["foreign_member"] in status(machines, "n1")[0].stderr
