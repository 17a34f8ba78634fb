"""`hraft lab check --server` passes right servers, and explains the mistakes of wrong servers."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from hraft.lab.server_check import processes
from hraft.lab.server_check.scenarios import SCENARIOS, play
from tests.support.lab_servers import MISTAKES, SOLVED, UNCHANGED, changed
from tests.support.lab_students import SOLUTION, STARTER, VARIANTS, hraft, switched
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_posix

pytestmark = pytest.mark.integration

CHECK = ("lab", "check", "raft.py", "--server", "server.py")


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def save(server, raft=SOLUTION):
    Path("server.py").write_text(server, "utf-8")
    Path("raft.py").write_text(raft, "utf-8")


def test_the_unchanged_copy_fails_all_four_scenarios():
    save(UNCHANGED)
    output = hraft(*CHECK, code=1)
    assert 4 == output.count("... failed.")
    assert "traceback" not in output
    for words in ('/key/color    # 200 {"color":"red"}', "is not the leader", '# 200 {"owner":"alice"}', "outdated value"):
        assert words in output


@pytest.mark.parametrize("variant", ["solution", *VARIANTS])
def test_the_solved_server_passes_with_each_right_raft(variant):
    save(SOLVED, SOLUTION if variant == "solution" else switched(variant))
    assert 4 == hraft(*CHECK).count("... passed.")
    assert ["raft.py", "server.py"] == sorted(os.listdir())


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_wrong_server_fails_its_scenario(mistake):
    replacements, number, words = MISTAKES[mistake]
    save(changed(SOLVED, replacements))
    assert words in play(SCENARIOS[number - 1], "server.py", "raft.py").problem


@pytest.mark.parametrize(
    ("replacements", "words"),
    [
        ({"self.write(*": "self.server.write(*"}, ["self.server.write(*", "no attribute 'server'"]),
        ({'{"status": result[0], "text": result[1]}': "result"}, ["returned (200, '')"]),
    ],
    ids=["raises", "returns a tuple"],
)
def test_a_broken_responder_shows_the_traceback_of_the_leader(replacements, words):
    save(changed(SOLVED, replacements))
    problem = play(SCENARIOS[1], "server.py", "raft.py").problem
    for expected in ("must forward a write", "The last traceback of n", *words):
        assert expected in problem


def test_a_node_that_crashes_shows_its_last_lines():
    save(changed(SOLVED, {"self.keys.update(": "self.kyes.update("}))
    assert "no attribute 'kyes'" in hraft(*CHECK, code=1)


def test_a_raft_that_elects_no_leader_is_sent_to_the_other_check(monkeypatch):
    monkeypatch.setattr(processes, "PATIENCE_SECONDS", 0)
    monkeypatch.setattr(processes.Cluster, "_is_listening", lambda *_: True)
    save(SOLVED, STARTER)
    output = hraft(*CHECK, code=1)
    assert "without --server" in output
    assert 3 == output.count("not run")


@needs_posix
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_leaves_no_process_behind(number):
    save(changed(SOLVED, {"    reactor.run()": "    Path(f'{os.getpid()}.pid').touch(); reactor.run()"}), STARTER)
    with subprocess.Popen([sys.executable, "-m", "hraft", *CHECK], stderr=subprocess.PIPE) as check:
        wait_until(lambda: len(list(Path().glob("*.pid"))) == 3, "the nodes run")
        check.send_signal(number)
        assert b"Traceback" not in check.communicate(timeout=PATIENCE_SECONDS)[1]
    for path in Path().glob("*.pid"):
        with pytest.raises(ProcessLookupError):
            os.kill(int(path.stem), 0)
