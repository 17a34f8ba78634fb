"""The check of a state machine's `restored` at the end of a test with `hraft_cluster`."""

import json
import subprocess
import sys
from copy import deepcopy

import pytest

from hraft.kv.commands import Set, encode_command
from hraft.kv.store import KeyValueStore
from hraft.testing import Cluster, SafetyViolation

pytestmark = pytest.mark.integration


class Counters:
    def __init__(self, counts=()):
        self.counts = dict(counts)

    def apply(self, index, command):
        key = json.loads(command)["key"]
        self.counts[key] = self.counts.get(key, 0) + 1

    def snapshot(self):
        return [json.dumps(item).encode() for item in self.counts.items()]

    def restored(self, lines):
        return type(self)(map(json.loads, lines))


class Stub(Counters):
    def restored(self, lines):
        raise NotImplementedError


class IntegerKeys(Counters):
    def snapshot(self):
        yield json.dumps(self.counts).encode()

    def restored(self, lines):
        return IntegerKeys(json.loads(next(lines)))


class Newlines(Counters):
    def snapshot(self):
        return [line + b"\n" for line in super().snapshot()]


class Strings(Counters):
    def snapshot(self):
        return [line.decode() for line in super().snapshot()]


class NeedsList(Counters):
    def restored(self, lines):
        return super().restored(lines[:])


class LosesFourthLine(Counters):
    def restored(self, lines):
        return super().restored(list(lines)[:3])


class UnsavedField(Counters):
    last_id = 0

    def apply(self, index, command):
        self.last_id += 1
        return self.last_id


class OtherOrder(Counters):
    def restored(self, lines):
        return super().restored(reversed(list(lines)))

    def canonical_lines(self):
        return sorted(self.snapshot())


class Store(KeyValueStore):
    pass


COMMANDS = [b'{"key":%d}' % key for key in (1, 1, 2, 3, 4)]


def problem_of(state_machine, commands=COMMANDS):
    cluster = Cluster(state_machine=state_machine)
    for command in commands:
        cluster.propose(command)
    cluster.close()
    return cluster._restore_problem()


@pytest.mark.parametrize(
    ("state_machine", "expected"),
    [
        (Stub, "NotImplementedError"),
        (IntegerKeys, '{"1": 1, "1": 1}'),
        (Newlines, "bytes without a newline"),
        (Strings, "bytes without a newline"),
        (NeedsList, "not subscriptable"),
        (LosesFourthLine, "line 4"),
        (UnsavedField, "returns 1 instead of 2"),
    ],
)
def test_a_state_that_would_not_survive_a_restart_is_reported(state_machine, expected):
    assert expected in problem_of(state_machine)


@pytest.mark.parametrize(
    ("state_machine", "commands"),
    [(Counters, []), (Counters, COMMANDS * 15), (OtherOrder, COMMANDS), (Store, [encode_command(Set(b"a", b"1"))] * 3)],
)
def test_a_correct_state_machine_is_not_reported(state_machine, commands):
    assert problem_of(state_machine, commands) is None


def test_only_the_first_difference_between_members_is_shown():
    cluster = Cluster(state_machine=Stub)
    cluster.propose(COMMANDS[0])
    cluster.settle()
    for node in cluster.node_ids:
        cluster.state_machine(node).counts["x" * 5000 + node + "y" * 5000] = 1
    with pytest.raises(SafetyViolation, match=r"equal states.*line 2.*xnode1y.*xnode0y") as caught:
        cluster.close()
    assert len(str(caught.value).splitlines()[0]) < 400
    assert cluster._restore_problem() is None


USER_TESTS = """
import warnings
import pytest

class Resource:
    def __init__(self):
        self.cycle = self

    def __del__(self):
        warnings.warn("unclosed", ResourceWarning)

class Stub:
    def apply(self, index, command):
        pass

    def snapshot(self):
        return []

    def restored(self, lines):
        Resource()
        pytest.fail("not written yet")

@pytest.mark.parametrize("seed", range(2))
def test_stub(hraft_cluster, seed):
    hraft_cluster(seed, state_machine=Stub).propose(b"{}")
"""


@pytest.mark.parametrize("workers", ["0", "1"])
def test_the_summary_of_pytest_warns_once_and_the_tests_pass(tmp_path, workers):
    tmp_path.joinpath("test_user.py").write_text(USER_TESTS, "utf-8")
    command = [sys.executable, "-m", "pytest", "-q", "-W", "error", "-n", workers]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=300)
    assert 0 == run.returncode, run.stdout + run.stderr
    assert "test_user.py::test_stub[0]" in run.stdout
    assert 1 == run.stdout.count("Failed: not written yet")


class Records(Counters):
    def apply(self, index, command):
        self.counts.setdefault(json.loads(command)["key"], []).append(index)


@pytest.mark.parametrize(
    ("machine", "copy_of", "is_wrong"),
    [(Counters, lambda counts: counts, True), (Records, dict, True), (Counters, dict, False), (Records, deepcopy, False)],
)
def test_an_iterator_must_not_share_values_with_the_state(machine, copy_of, is_wrong):
    class Lazy(machine):
        def snapshot(self):
            return (json.dumps(item).encode() for item in copy_of(self.counts).items())

    problem = problem_of(Lazy)
    assert problem.startswith("later commands change the result of `snapshot`") if is_wrong else problem is None
