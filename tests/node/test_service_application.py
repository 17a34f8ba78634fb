"""A node protects an application from the usual mistakes in its own state machine, or reports them."""

import functools
from collections.abc import Iterable, Iterator
from typing import Any

import pytest
from twisted.logger import capturedLogs, formatEvent

from hraft.kv.store import KeyValueStore
from hraft.node.health import ADVICE, STATE_DIFFERS, Alarm
from hraft.node.interface import BackgroundChecks, SnapshotPolicy
from hraft.simulation.machine.node import ObservedStateMachine
from hraft.web.admin.cluster import alarm_documents
from tests.node.application_cases import Total, add_member, cluster_of, count_up, delay_background
from tests.support.node_clusters import Cluster, Outcome, set_command

CHECKED = BackgroundChecks(check_interval_seconds=0.5)


class Yielding(Total):
    def snapshot(self) -> Iterator[bytes]:
        yield b"%d" % self.total

    canonical_lines = snapshot


class Decorated(Total):
    @functools.wraps(Yielding.snapshot)
    def snapshot(self) -> Iterator[bytes]:
        return Yielding.snapshot(self)

    canonical_lines = snapshot


class DelegatingSnapshot(Yielding):
    def snapshot(self) -> Iterator[bytes]:
        return self.canonical_lines()


class DelegatingComparison(Yielding):
    def canonical_lines(self) -> Iterator[bytes]:
        return self.snapshot()


with_yield = pytest.mark.parametrize("machine", [Yielding, Decorated, DelegatingSnapshot, DelegatingComparison])


# --- methods with yield ------------------------------------------------------------------------------


@with_yield
def test_a_restart_applies_no_command_twice(machine: type[Total]) -> None:
    cluster = cluster_of(machine, snapshot_policy=SnapshotPolicy(entries_count=10))
    node = cluster.the_leader()
    delay_background(node)
    count_up(cluster, 15)
    cluster.run_until(lambda: node.service.status().snapshot_index > 0, "a snapshot is written")
    node.crash()
    node.start(state_machine=machine())
    cluster.settle()
    assert 15 == node.service.state_machine.total


@with_yield
@pytest.mark.parametrize("is_simulated", [False, True])
def test_a_backup_has_no_later_change(machine: type[Total], is_simulated: bool) -> None:
    state = machine(7)
    cluster = cluster_of(lambda: ObservedStateMachine(None, state) if is_simulated else state)
    backup = cluster.the_leader().service.backup().result
    state.total = 8
    assert [b"7"] == b"".join(backup.parts).splitlines()[1:-1]


@with_yield
def test_writes_during_a_comparison_raise_no_alarm(machine: type[Total]) -> None:
    cluster = cluster_of(machine, 2, background_checks=CHECKED)
    delay_background(cluster.followers()[0])
    service = cluster.the_leader().service
    for _ in range(30):
        count_up(cluster, 1)
        cluster.run(0.1)
        assert () == service.alarms.active
    assert service._runtime.corruption_check.compared_count > 0


def test_the_snapshot_of_the_store_stays_lazy(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = (line for line in [b"1"])
    monkeypatch.setattr("hraft.kv.store.encode_lines", lambda state: lines)
    cluster_of(KeyValueStore).the_leader().service.backup()
    assert [b"1"] == list(lines)


def fails_at_once(self: Total) -> Iterable[bytes]:
    raise ValueError("no lines")


def fails_with_yield(self: Total) -> Iterable[bytes]:
    yield b"%d" % id(self)
    raise ValueError("no lines")


def fails_in_the_background(self: Total) -> Iterable[bytes]:
    return fails_with_yield(self)


@pytest.mark.parametrize("method", [fails_at_once, fails_with_yield, fails_in_the_background])
def test_an_exception_only_skips_the_comparison(method: Any, caplog: pytest.LogCaptureFixture) -> None:
    class Failing(Total):
        canonical_lines = method

    cluster = cluster_of(Failing, 2, background_checks=CHECKED)
    service = cluster.the_leader().service
    cluster.run(3.0)
    assert [[], []] == [member.halted for member in cluster.members.values()]
    assert () == service.alarms.active
    assert "ValueError('no lines')" in caplog.text
    Failing.canonical_lines = Total.snapshot
    count_up(cluster, 1)
    cluster.run_until(lambda: service._runtime.corruption_check.compared_count > 0, "the next comparison", 5.0)


class FailingSnapshot(Total):
    snapshot = fails_with_yield


def test_an_incomplete_snapshot_is_not_stored() -> None:
    cluster = cluster_of(FailingSnapshot, snapshot_policy=SnapshotPolicy(entries_count=10))
    node = cluster.the_leader()
    for _ in range(10):
        Outcome(node.service.propose(b"1"))
    cluster.run(1.0)
    assert ["taking a snapshot failed: ValueError('no lines')"] == node.halted
    assert 0 == node.service.status().snapshot_index


def test_an_incomplete_backup_fails() -> None:
    service = cluster_of(FailingSnapshot).the_leader().service
    assert "ValueError('no lines')" == repr(Outcome(service.backup()).error)


# --- states that differ ------------------------------------------------------------------------------


@pytest.mark.parametrize(("machine", "warned"), [(Total, ["node0", "node1", "node2"]), (Yielding, []), (KeyValueStore, [])])
def test_each_of_several_members_warns_once_if_it_cannot_compare(
    machine: Any, warned: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    cluster = cluster_of(machine, background_checks=CHECKED)
    cluster.run(1.0)
    assert [] == caplog.messages
    for _ in range(2):
        add_member(cluster, machine())
        cluster.run(1.0)
    assert warned == sorted(text.partition(":")[0] for text in caplog.messages if "`canonical_lines`" in text)


def test_the_alarm_names_the_usual_causes() -> None:
    cluster = cluster_of(Yielding, 2, background_checks=CHECKED)
    service = cluster.followers()[0].service
    service.state_machine.total = 1
    with capturedLogs() as events:
        cluster.run_until(lambda: bool(service.alarms.own), "the alarm is raised")
    [document] = alarm_documents(service, service.alarms.own)
    for cause in ("order of a set", "clocks", "random numbers", "changed code"):
        assert cause in document.advice
    assert 2 == sum(document.advice in formatEvent(event) for event in events)


@pytest.mark.parametrize(("machine", "hashes"), [(KeyValueStore, {"node0": "a", "node1": "b"}), (Yielding, {})])
def test_the_alarm_blames_no_code_for_the_store_or_for_a_contradicted_log(machine: Any, hashes: dict[str, str]) -> None:
    [document] = alarm_documents(cluster_of(machine).the_leader().service, [Alarm(STATE_DIFFERS, ("node0",), "", hashes=hashes)])
    assert ADVICE[STATE_DIFFERS] == document.advice


# --- exceptions in apply -----------------------------------------------------------------------------


def halt_with(cluster: Cluster, command: bytes) -> str:
    """Propose a command that stops the only node, followed by a valid command. Return the node's log."""
    node = cluster.the_leader()
    with capturedLogs() as events:
        Outcome(node.service.propose(command))
        Outcome(node.service.propose(b"1"))
        cluster.run_until(lambda: bool(node.halted), "the node stops")
    return "\n".join(map(formatEvent, events))


def test_an_exception_in_apply_leads_to_the_way_out() -> None:
    class Corrected(Total):
        def apply(self, index: int, command: bytes) -> None:
            if command.isdigit():
                super().apply(index, command)

    cluster = cluster_of(Total)
    node = cluster.the_leader()
    index = cluster.wait_for(node.service.propose(b"5")).value.index + 1
    log = halt_with(cluster, b'{"done":7}')
    assert f'entry {index} (beginning of the command: {{"done":7}}): TypeError(' in log
    assert "corrected code recovers everything" in log
    assert "internal error" not in log
    assert 5 == node.service.state_machine.total
    node.crash()
    node.start(state_machine=Corrected())
    cluster.settle()
    assert 6 == node.service.state_machine.total


def test_only_the_beginning_of_a_command_is_shown_as_plain_text() -> None:
    log = halt_with(cluster_of(Total), f'"\x9b{"é" * 5000}"'.encode())
    assert '"\\x9béé' in log
    assert len(log) < 1000


def test_a_command_of_the_store_is_never_shown() -> None:
    class FailingStore(KeyValueStore):
        def apply(self, index: int, command: bytes) -> Any:
            raise MemoryError

    log = halt_with(cluster_of(FailingStore), set_command("password", "secret"))
    assert "MemoryError" in log
    assert "command:" not in log
    assert "secret" not in log
