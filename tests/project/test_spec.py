"""The specification names real code, and its checks fail unless TLC has reached a verdict. These tests need no Java."""

import pkgutil
import re
import zipfile
from types import SimpleNamespace

import pytest

from hraft.raft import election, leader
from tests.release.spec import models, reports, runs, tlc

RAFT = (tlc.SPEC / "Raft.tla").read_text("utf-8")
FINISHED = "Model checking completed. No error has been found.\n{0} states generated, {0} distinct states found, {1} states left"


def test_each_action_names_a_function_that_exists():
    commented = re.findall(r"(?m)^\\\* Code: (.+)\n(\w+)\(", RAFT)
    assert tlc.action_names() <= {action for _, action in commented}
    for names, _ in commented:
        for name in names.split(", "):
            assert callable(pkgutil.resolve_name(name if name.startswith("hraft.") else f"hraft.raft.{name}"))


def test_each_rule_has_a_search():
    assert tlc.rule_names() == sorted([*models.NEEDED_RULES, *models.PRECAUTIONS])


def test_the_readme_lists_each_search():
    assert list(models.MODELS) == re.findall(r"(?m)^\| `([\w-]+)` \|", (tlc.SPEC / "README.md").read_text("utf-8"))


def test_each_kind_of_line_can_be_put_into_words():
    kinds = set(re.findall(r'"([\w ]+)"(?=.* ->)', (tlc.SPEC / "Trace.tla").read_text("utf-8")))
    assert kinds == reports.MEANINGS.keys()
    run = runs.record("directed:wrong-acknowledgement")
    report = reports.rejection(run, run.lines.index(("ack", 5, 3, 2)), ["saved-ack"])
    assert "node 5 (n5)" in report
    assert "--> ack: node 5 acknowledges, in term 3, the entries up to 2" in report
    assert "saved-ack" in report


def test_a_run_that_raises_keeps_its_lines(monkeypatch):
    monkeypatch.setattr(leader, "advance_commit", lambda *_: 1 / 0)
    run = runs.record("directed:request-of-later-term")
    assert "ZeroDivisionError" in run.error
    assert ("TakeOffice", 1) in run.lines


def test_a_lesson_keeps_the_step_that_breaks_an_invariant(monkeypatch):
    monkeypatch.setattr(election, "_is_vote_free", lambda *_: True)
    run = runs.record("lesson:one-vote")
    assert run.error
    votes = [line[1:4] for line in run.lines if line[0] == "Vote"]
    assert len({(voter, term) for voter, _, term in votes}) < len(set(votes))


def test_a_finished_search_has_a_verdict():
    assert ("", 9) == tlc.verdict_of(0, FINISHED.format(9, 0))[:2]


@pytest.mark.parametrize(
    ("exit_code", "output"),
    [
        (0, ""),
        (0, FINISHED.format(0, 0)),
        (0, FINISHED.format(9, 4)),
        (-9, FINISHED.format(9, 0)),
        (3, "Terminating due to java.lang.OutOfMemoryError: Java heap space"),
        (12, "Error: Invariant FreshReads is violated."),
        (75, "Error: Evaluating invariant FreshReads failed.\n9 states generated, 9 distinct states found, 0 states left"),
    ],
)
def test_other_output_fails_the_check(exit_code, output):
    with pytest.raises(tlc.CheckFailed, match="without a verdict"):
        tlc.verdict_of(exit_code, output)


def test_a_search_that_is_stuck_fails_the_check(monkeypatch):
    monkeypatch.setattr(models, "tlc", lambda *_: tlc.Verdict("", 9, ""))
    with pytest.raises(tlc.CheckFailed, match="only 9 states"):
        models.search(models.MODELS["writes"])


def test_another_jar_runs_only_if_it_is_chosen(monkeypatch, tmp_path):
    jar = tmp_path / "tla2tools.jar"
    zipfile.ZipFile(jar, "w").close()
    monkeypatch.setattr(tlc, "distribution", lambda _: SimpleNamespace(locate_file=lambda _: jar))
    monkeypatch.delenv("TLA2TOOLS", raising=False)
    with pytest.raises(tlc.CheckFailed, match="SHA-256"):
        tlc.find_jar()
    monkeypatch.setenv("TLA2TOOLS", str(jar))
    assert str(jar) == tlc.find_jar()
