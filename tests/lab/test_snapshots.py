"""When the lab checks snapshots, and how it reports their misuse."""

import re
import runpy

import pytest

from hraft.lab import Snapshot
from tests.support import lab_students
from tests.support.lab_snapshots import OWN_NAMES, SOLUTION, solution_with
from tests.support.lab_students import hraft, replay

INSTALLED = "campaign n1; settle; propose n1 a; propose n1 b; settle n3; snapshot n1; heartbeat n1; settle"
COMPACT = "self.compact(message.snapshot)"
HANDLER = "\n    def on_install_snapshot(self, sender, message):\n        {}\n"


@pytest.fixture
def file(tmp_path):
    return tmp_path / "raft.py"


def test_the_solution_is_one_file_that_passes_five_stages(file):
    hraft("lab", "new", "--solved", "--snapshots", file)
    assert ["hraft.lab"] == re.findall(r"^(?:from|import) (\S+)", file.read_text("utf-8"), re.MULTILINE)
    output = hraft("lab", "check", file, "--runs", 4)
    assert "Stage 5 of 5, snapshots" in output
    assert "hraft lab run" in output
    assert "not checked" not in output


def test_the_starter_has_the_empty_handler(file):
    assert "takes no snapshots" in hraft("lab", "new", "--server", "--snapshots", file, code=2)
    hraft("lab", "new", "--snapshots", file)
    assert "Write on_election_timeout next" in hraft("lab", "check", file, code=1)
    assert "\n\n    def on_install_snapshot(" in file.read_text("utf-8")


@pytest.mark.parametrize(
    ("header", "body", "stages_count"),
    [
        ("from hraft.lab import InstallSnapshot", "print(1)", 5),
        ("from hraft.lab import InstallSnapshot as Install", "print(1)", 5),
        ("import hraft.lab", "print(hraft.lab.InstallSnapshot)", 5),
        ("from hraft.lab import *", "print(InstallSnapshot)", 5),
        ("from hraft.lab import InstallSnapshot", "pass", 4),
        ("from hraft.lab import *", "print(1)", 4),
        ("from hraft.lab import *\nclass InstallSnapshot: ...", "print(InstallSnapshot)", 4),
        ("", "print(1)", 4),
    ],
)
def test_the_fifth_stage_needs_the_handler_and_the_message_of_the_lab(file, header, body, stages_count):
    file.write_text(f"{header}\n{lab_students.SOLUTION}{HANDLER.format(body)}", "utf-8")
    output = hraft("lab", "check", file, "--runs", 1)
    assert stages_count == output.count(f" of {stages_count}, ")
    assert (stages_count == 4) == ("Snapshots were not checked" in output)


def test_an_installed_snapshot_survives_a_restart():
    _, told = replay(SOLUTION, f"{INSTALLED}; propose n1 c; settle; restart n3; log")
    assert "n3 follower term 1 snapshot 2 log [1] commit 2" in told
    assert "Warning" not in told


@pytest.mark.parametrize(
    ("line", "error"),
    [
        (f"{COMPACT}; self.log[1].term", "self.log[1] was discarded"),
        (f"{COMPACT}; self.log[1].command", "self.log[1] was discarded"),
        (f"{COMPACT}; Entry(1, 'a') != self.log[1]", "self.log[1] was discarded"),
        (f"{COMPACT}; self.send(sender, AppendEntries(1, 0, 0, self.log[1:], 0))", "self.log[1] was discarded"),
        (f"{COMPACT}; del self.log[:index]; self.persist()", "all entries keep their indexes"),
        (f"{COMPACT}; self.log[index] = Entry(1, None); self.persist()", "only compact() may change"),
        (f"old = self.snapshot; {COMPACT}; self.compact(old)", "older than self.snapshot"),
        ("self.compact(message)", "compact() takes a Snapshot"),
        ("self.compact(index)", "compact() takes a Snapshot"),
        ("InstallSnapshot(self.current_term, self.log)", "must be a Snapshot"),
        ("type(self.snapshot)(index, 1)", "only the lab creates snapshots"),
        ("self.snapshot = message.snapshot", "only self.compact(snapshot) can change"),
    ],
)
def test_a_misuse_is_reported_with_its_line(line, error):
    runner, _ = replay(solution_with(COMPACT, line), INSTALLED)
    assert error in str(runner.failure)
    assert f"    {line}" in runner.conclusion()


def test_a_method_that_hides_the_snapshot_is_refused(file):
    file.write_text(f"{SOLUTION}\n    def snapshot(self): ...\n", "utf-8")
    assert "rename yours" in hraft("lab", "check", file, code=1)


def test_a_forgotten_import_is_named(file):
    file.write_text(lab_students.SOLUTION + HANDLER.format(COMPACT), "utf-8")
    assert "import InstallSnapshot from hraft.lab" in hraft("lab", "check", file, "--runs", 1)


@pytest.mark.parametrize(
    ("source", "expected"), [(SOLUTION, Snapshot(0, 0)), (lab_students.SOLUTION + OWN_NAMES, [0])], ids=["lab", "own"]
)
def test_a_file_that_is_loaded_as_by_the_server_sees_the_right_snapshot(file, source, expected):
    file.write_text(source, "utf-8")
    node = runpy.run_path(str(file))["Raft"]()
    node.log = []
    node.on_start()
    assert expected == node.snapshot
    assert all(callable(getattr(node, name)) for name in dir(node) if name.startswith("on_"))
